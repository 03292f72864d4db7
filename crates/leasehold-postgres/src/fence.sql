-- A fence that the database enforces, for the fencing tokens of any service. This file needs only
-- the schema `leasehold`. Applications use `claim`, `fence` and `require_fence`.
--
-- # Implementation
--
-- Each name has the two marks of `leasehold::fencing::Fence`, and two *gates*: advisory locks that
-- last until the end of the transaction. Exclusive tokens use the writers' gate, and shared tokens
-- use the readers' gate. No transaction commits after a raise that has made its token stale:
--
-- 1. A fenced transaction shares its gate, checks the marks afterwards, and keeps the gate until
--    its commit is visible.
-- 2. A raise first locks the gates of all tokens that can become stale: a writer both gates, and a
--    reader the writers' gate. So a fenced transaction either ends before the raise, or checks the
--    marks after the raise has ended.
-- 3. Under READ COMMITTED, this check reads the newest marks. At a higher level, the snapshot can
--    be older than the raise. So the check locks the row, which then fails with 40001.
-- 4. Only a READ COMMITTED transaction raises a mark. Its later statements see all commits that the
--    raise has waited for. At a higher level, the snapshot must contain the raise, and so contains
--    these commits too.
-- 5. A raise is flushed before its commit returns, also on the synchronous standbys. So neither a
--    crash nor their promotion lowers a mark that a holder relies on.
--
-- A paused holder does not block a newer token, and an older token never ends a newer token:
--
-- 6. After each second of waiting, a raise lists the transactions inside its gates, and then reads
--    the marks again. The raise goes on only if its token is still above the marks.
-- 7. The token of a listed transaction is at most a committed mark, and so is older, unless the
--    transaction is a raise too. A raise shows its token in pg_locks, for the comparison.
-- 8. The connections of the older tokens are ended. A connection may have begun its next
--    transaction since the listing. This transaction then fails, which is safe.
--
-- The advisory locks and the settings end with the transaction, so a pooler can reuse the
-- connection. The entry points pin the search path for the `fence_…` helpers.

-- The second index makes `exclusive` a key column. So a reader's FOR KEY SHARE conflicts with a
-- writer's raise, but not with a reader's raise.
CREATE TABLE leasehold.fences (
    name      text COLLATE "C" PRIMARY KEY,
    exclusive text COLLATE "C" NOT NULL DEFAULT '00000000000000000000000000000000',
    shared    text COLLATE "C" NOT NULL DEFAULT '00000000000000000000000000000000',
    UNIQUE (name, exclusive)
);

-- Returns the key of the writers' gate. The readers' gate differs in the lowest bit. The salt keeps
-- the keys apart from the application's advisory locks.
CREATE FUNCTION leasehold.fence_gate(fence_name text) RETURNS bigint LANGUAGE sql IMMUTABLE
    AS $$ SELECT hashtextextended(fence_name COLLATE "C", 7235139572) $$;

-- Fails if the token is stale. Returns true if the token is above its mark.
CREATE FUNCTION leasehold.fence_check(fence_name text, token text, is_shared boolean, lock_row boolean)
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    marks leasehold.fences;
    highest text;
BEGIN
    IF NOT lock_row THEN
        SELECT * INTO marks FROM leasehold.fences WHERE name = fence_name;
    ELSIF is_shared THEN
        SELECT * INTO marks FROM leasehold.fences WHERE name = fence_name FOR KEY SHARE;
    ELSE
        SELECT * INTO marks FROM leasehold.fences WHERE name = fence_name FOR SHARE;
    END IF;
    highest := CASE WHEN is_shared THEN marks.exclusive ELSE greatest(marks.exclusive, marks.shared) END;
    IF token < highest THEN
        -- `StaleToken::from_sql_error` reads the two tokens.
        RAISE 'stale fencing token: % is lower than %, which the fence % has seen',
            token, highest, quote_literal(fence_name) USING ERRCODE = 'LH001';
    END IF;
    RETURN NOT FOUND OR token > CASE WHEN is_shared THEN marks.shared ELSE marks.exclusive END;
END $$;

-- Returns the first half of the advisory key that shows a word of a raise. The second half is the
-- word: 0 to 3 are the token, and 4 is 1 for a reader.
CREATE FUNCTION leasehold.fence_word_key(gate bigint, word int) RETURNS int LANGUAGE sql IMMUTABLE
    AS $$ SELECT ((gate >> 32) & 2147483640)::int + word $$;

-- Locks the gates for a raise. Returns false after a second.
CREATE FUNCTION leasehold.fence_close_gates(gate bigint, is_shared boolean) RETURNS boolean
LANGUAGE plpgsql SET lock_timeout = '1s' AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(gate);
    IF NOT is_shared THEN
        PERFORM pg_advisory_xact_lock(gate # 1);
    END IF;
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END $$;

-- Lists the processes inside the gates of a raise, except for newer raises and fellow readers.
-- NULL stands for a prepared transaction.
CREATE FUNCTION leasehold.fence_blockers(gate bigint, token text, is_shared boolean) RETURNS int[]
LANGUAGE sql AS $$
    WITH locks AS MATERIALIZED (
        SELECT pid, classid::bigint AS high, objid::bigint AS low, objsubid = 2 AS has_two_keys
        FROM pg_locks
        WHERE locktype = 'advisory' AND granted AND pid IS DISTINCT FROM pg_backend_pid()
            AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
    ), raises AS (
        SELECT pid, string_agg(lpad(to_hex(low), 8, '0'), '' ORDER BY high) AS words
        FROM locks
        WHERE has_two_keys
            AND high BETWEEN leasehold.fence_word_key(gate, 0) AND leasehold.fence_word_key(gate, 4)
        GROUP BY pid
    )
    SELECT array_agg(DISTINCT pid) FROM locks LEFT JOIN raises USING (pid)
    WHERE NOT has_two_keys AND (high << 32 | low) IN (gate, gate # (NOT is_shared)::int)
        AND (words IS NULL OR left(words, 32) < token AND NOT (is_shared AND right(words, 1) = '1'))
$$;

-- Raises the token's mark, unless a concurrent transaction does so first.
CREATE FUNCTION leasehold.fence_raise(fence_name text, token text, is_shared boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    gate bigint := leasehold.fence_gate(fence_name);
    words text := token || '0000000' || is_shared::int;
    is_closed boolean;
    blockers int[];
BEGIN
    PERFORM pg_advisory_xact_lock_shared(
        leasehold.fence_word_key(gate, word), ('x' || substr(words, 8 * word + 1, 8))::bit(32)::int)
    FROM generate_series(0, 4) AS word;
    LOOP
        is_closed := leasehold.fence_close_gates(gate, is_shared);
        blockers := CASE WHEN NOT is_closed THEN leasehold.fence_blockers(gate, token, is_shared) END;
        IF NOT leasehold.fence_check(fence_name, token, is_shared, false) THEN
            RETURN;
        END IF;
        EXIT WHEN is_closed;
        -- A downgraded hold waits for its own transactions.
        CONTINUE WHEN EXISTS (SELECT FROM leasehold.fences WHERE name = fence_name AND exclusive = token);
        IF array_position(blockers, NULL) IS NOT NULL THEN
            RAISE 'a prepared transaction has passed the fence %', quote_literal(fence_name)
                USING ERRCODE = 'LH003', HINT = 'Find it in pg_prepared_xacts, and commit it or roll it back.';
        END IF;
        BEGIN
            PERFORM pg_terminate_backend(pid) FROM unnest(blockers) AS pid;
        EXCEPTION WHEN insufficient_privilege THEN
            RAISE 'a former holder of the fence % is still in a transaction, and the role % may not end its connection',
                quote_literal(fence_name), quote_ident(current_user)
                USING ERRCODE = 'LH003', DETAIL = SQLERRM, HINT = format(
                    'Have an administrator call pg_terminate_backend for the processes %s. '
                    'Let all holders log in with the same role and not use SET ROLE. '
                    'Or, if no holder is a superuser, GRANT pg_signal_backend TO %I.',
                    blockers, current_user);
        END;
    END LOOP;
    -- An upsert that names `exclusive` would wait for the readers' row locks.
    INSERT INTO leasehold.fences (name) VALUES (fence_name) ON CONFLICT DO NOTHING;
    IF is_shared THEN
        UPDATE leasehold.fences SET shared = token WHERE name = fence_name;
    ELSE
        UPDATE leasehold.fences SET exclusive = token WHERE name = fence_name;
    END IF;
    IF current_setting('synchronous_commit') IN ('off', 'local') THEN
        SET LOCAL synchronous_commit = on;
    END IF;
END $$;

-- The first statement of a fenced transaction. With STRICT, a NULL token would pass.
CREATE FUNCTION leasehold.fence(name text, token text, shared boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- The helpers inherit this collation instead of the caller's.
    fence_name text COLLATE "C" := name;
    digits text COLLATE "C" := token;
    gate bigint := leasehold.fence_gate(fence_name);
    has_snapshot boolean := current_setting('transaction_isolation') IN ('repeatable read', 'serializable');
    -- An assignment is faster than PERFORM.
    ignored text;
BEGIN
    IF name IS NULL OR shared IS NULL
        OR (octet_length(digits) = 32 AND ltrim(digits, '0123456789abcdef') = '') IS NOT TRUE
    THEN
        RAISE 'a fence needs a name, a mode and a token of 32 lower-case hexadecimal digits, but got (%, %, %)',
            quote_nullable(name), quote_nullable(token), quote_nullable(shared)
            USING ERRCODE = 'invalid_parameter_value';
    ELSIF pg_is_in_recovery() THEN
        RAISE 'a standby cannot check the fence %; connect to the primary', quote_literal(name)
            USING ERRCODE = 'read_only_sql_transaction';
    END IF;
    IF leasehold.fence_check(fence_name, digits, shared, false) THEN
        IF has_snapshot THEN
            RAISE 'the token % has not claimed the fence %; CALL leasehold.claim(name, token) before a % transaction',
                token, quote_literal(name), current_setting('transaction_isolation') USING ERRCODE = 'LH002';
        END IF;
        PERFORM leasehold.fence_raise(fence_name, digits, shared);
    END IF;
    ignored := pg_advisory_xact_lock_shared(gate # shared::int);
    ignored := leasehold.fence_check(fence_name, digits, shared, has_snapshot);
    IF NOT shared THEN
        ignored := set_config(
            'leasehold.fenced', concat(current_setting('leasehold.fenced', true), '[', gate, ']'), true);
    END IF;
END $$;

-- Raises the token's mark in a transaction of its own. Fails inside a transaction block. A
-- procedure that commits cannot pin the search path, so the body uses qualified names only.
CREATE PROCEDURE leasehold.claim(name text, token text, shared boolean DEFAULT false)
LANGUAGE plpgsql AS $$
BEGIN
    COMMIT;
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    PERFORM leasehold.fence(name, token, shared);
END $$;

-- A trigger that rejects a write unless the transaction has passed the named fence as a writer:
--
--     CREATE TRIGGER fenced BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON reports
--         FOR EACH STATEMENT EXECUTE FUNCTION leasehold.require_fence('report');
CREATE FUNCTION leasehold.require_fence() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF strpos(current_setting('leasehold.fenced', true), '[' || leasehold.fence_gate(TG_ARGV[0]) || ']') > 0 THEN
        -- A trigger FOR EACH ROW would skip the row after NULL.
        RETURN CASE TG_OP WHEN 'DELETE' THEN OLD ELSE NEW END;
    END IF;
    RAISE 'a write to % is not fenced; SELECT leasehold.fence(%, token) first in the transaction',
        TG_RELID::regclass, quote_nullable(TG_ARGV[0]) USING ERRCODE = 'LH004';
END $$;
