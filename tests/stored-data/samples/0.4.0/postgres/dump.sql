--
-- PostgreSQL database dump
--


-- Dumped from database version 15.18 (Debian 15.18-0+deb12u1)
-- Dumped by pg_dump version 15.18 (Debian 15.18-0+deb12u1)

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: leasehold; Type: SCHEMA; Schema: -; Owner: -
--

CREATE SCHEMA leasehold;


--
-- Name: advance_revision(); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.advance_revision() RETURNS bigint
    LANGUAGE sql
    AS $$
    SELECT setval('leasehold.revision', greatest(
        (date_part('epoch', clock_timestamp()) * 1e6)::bigint,
        (SELECT max(reached) FROM leasehold.layout),
        (SELECT max(revision) FROM leasehold.sessions),
        (SELECT max(version) FROM leasehold.entries),
        (SELECT max(version) FROM leasehold.registers),
        -- Running sessions may draw numbers meanwhile.
        (SELECT last_value + 1000000 FROM leasehold.revision)))
$$;


--
-- Name: claim(text, text, boolean); Type: PROCEDURE; Schema: leasehold; Owner: -
--

CREATE PROCEDURE leasehold.claim(IN name text, IN token text, IN shared boolean DEFAULT false)
    LANGUAGE plpgsql
    AS $$
BEGIN
    COMMIT;
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    PERFORM leasehold.fence(name, token, shared);
END $$;


--
-- Name: close_if_expired(text, text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.close_if_expired(session_id text, only_queue text) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(leasehold.session_key(session_id));
    -- Fails during a renewal. A wait for a foreign transaction would occupy a place in the pool.
    IF (SELECT expires_at FROM leasehold.sessions WHERE id = session_id FOR UPDATE NOWAIT) > clock_timestamp() THEN
        RETURN false;
    END IF;
    PERFORM leasehold.close_session(session_id, only_queue);
    RETURN true;
END $$;


--
-- Name: close_session(text, text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.close_session(session_id text, only_queue text DEFAULT NULL::text) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
DECLARE
    unused text := pg_advisory_xact_lock(leasehold.session_key(session_id));
    entry record;
    removed int := 0;
BEGIN
    UPDATE leasehold.sessions SET expires_at = NULL WHERE id = session_id AND expires_at IS NOT NULL;
    FOR entry IN
        SELECT * FROM (SELECT queue, attempt FROM leasehold.entries
            WHERE session = session_id AND (only_queue IS NULL OR queue = only_queue) LIMIT 32) AS batch
        ORDER BY queue
    LOOP
        -- Only a stalled or foreign transaction can have the row locked now, perhaps for hours.
        unused := pg_advisory_xact_lock(leasehold.removal_key(entry.queue));
        PERFORM FROM leasehold.entries
            WHERE attempt = entry.attempt AND queue IS NOT DISTINCT FROM entry.queue FOR UPDATE NOWAIT;
        unused := leasehold.remove_entry(entry.queue, entry.attempt, session_id);
        removed := removed + 1;
    END LOOP;
    IF removed = 32 OR only_queue IS NOT NULL THEN
        RETURN true;
    END IF;
    DELETE FROM leasehold.watchers
        WHERE ctid = ANY (ARRAY(SELECT ctid FROM leasehold.watchers WHERE session = session_id LIMIT 1000));
    DELETE FROM leasehold.tombstones
        WHERE ctid = ANY (ARRAY(SELECT ctid FROM leasehold.tombstones WHERE session = session_id LIMIT 1000));
    DELETE FROM leasehold.sessions WHERE id = session_id
        AND NOT EXISTS (SELECT FROM leasehold.watchers WHERE session = session_id)
        AND NOT EXISTS (SELECT FROM leasehold.tombstones WHERE session = session_id);
    PERFORM leasehold.record_revision();
    RETURN EXISTS (SELECT FROM leasehold.sessions WHERE id = session_id);
END $$;


--
-- Name: confirm_grant(text, text, text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.confirm_grant(path text, attempt_id text, hint text) RETURNS text
    LANGUAGE plpgsql
    AS $$
BEGIN
    RETURN (
        SELECT concat_ws(E'\n', 'listed', string_agg(concat_ws(' ', '*', attempt, entry_order, version, mode), E'\n'))
        FROM leasehold.entries WHERE queue = path AND entry_order > leasehold.empty_up_to(hint)
            AND entry_order <= (SELECT entry_order FROM leasehold.entries
                WHERE attempt = attempt_id AND queue IS NOT DISTINCT FROM path FOR KEY SHARE));
END $$;


--
-- Name: count_of(text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.count_of(mode text) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$ SELECT CASE WHEN mode LIKE 'p%' THEN split_part(substr(mode, 2), 'of', 1)::bigint END $$;


--
-- Name: delete_register(text, text, bigint); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.delete_register(session_id text, register_path text, if_version bigint) RETURNS text
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF leasehold.lock_session(session_id) IS NULL THEN
        RETURN 'lost';
    END IF;
    PERFORM pg_advisory_xact_lock(leasehold.path_key(register_path));
    DELETE FROM leasehold.registers WHERE path = register_path AND version = if_version;
    IF NOT FOUND THEN
        RETURN 'differs';
    END IF;
    PERFORM leasehold.notify_watchers(register_path, concat('= 0 ', nextval('leasehold.revision')));
    RETURN 'deleted';
END $$;


--
-- Name: empty_up_to(text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.empty_up_to(hint text) RETURNS bigint
    LANGUAGE sql STABLE
    AS $$
    SELECT CASE WHEN starts_with(hint, leasehold.hint_prefix()) THEN split_part(hint, ':', 2)::bigint ELSE 0 END
$$;


--
-- Name: enqueue(text, text, text, text, bytea, boolean, text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.enqueue(session_id text, path text, attempt_id text, new_mode text, new_value bytea, only_if_free boolean, hint text) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    unused text := pg_advisory_xact_lock_shared(leasehold.session_key(session_id))::text
        || pg_advisory_xact_lock(leasehold.path_key(path))::text;
    empty_up_to bigint := leasehold.empty_up_to(hint);
    refusal text; existing text; ahead text; entry text; listing text;
    is_withdrawn boolean; is_watching boolean; -- NULL if the path has no watcher
    reached bigint; new_order bigint; len bigint;
BEGIN
    -- A single statement, with the work of lock_session, because each statement starts the executor.
    SELECT revision,
        EXISTS (SELECT FROM leasehold.tombstones WHERE attempt = attempt_id AND queue = enqueue.path),
        -- The first request may not be durable. The row lock is a write, so this commit waits too.
        (SELECT concat_ws(' ', entry_order, version) FROM leasehold.entries
            WHERE attempt = attempt_id AND queue IS NOT DISTINCT FROM enqueue.path FOR KEY SHARE),
        (SELECT concat_ws(' ', attempt, entry_order, version, mode) FROM leasehold.entries
            WHERE queue = enqueue.path AND entry_order > empty_up_to ORDER BY entry_order DESC LIMIT 1),
        (SELECT bool_or(w.session = session_id) FROM leasehold.watchers w WHERE w.path = enqueue.path)
        INTO reached, is_withdrawn, existing, ahead, is_watching
        FROM leasehold.sessions WHERE id = session_id AND expires_at > clock_timestamp()
            AND current_setting('transaction_isolation') = 'read committed';
    IF NOT FOUND THEN
        unused := leasehold.lock_session(session_id); -- fails at another isolation level
        RETURN 'lost';
    ELSIF is_withdrawn THEN
        RETURN 'withdrawn';
    ELSIF existing IS NOT NULL THEN
        RETURN concat('exists ', existing, E'\n!');
    ELSIF only_if_free AND ahead IS NOT NULL THEN
        refusal := leasehold.refusal(path, new_mode, empty_up_to);
        IF refusal IS NOT NULL THEN
            RETURN refusal;
        END IF;
    END IF;
    new_order := leasehold.revision_after(greatest(reached, empty_up_to, split_part(ahead, ' ', 2)::bigint));
    IF new_order IS NULL THEN
        RETURN 'behind';
    END IF;
    INSERT INTO leasehold.entries VALUES (path, new_order, attempt_id, new_order, session_id, new_mode, new_value);
    entry := concat_ws(' ', attempt_id, new_order, new_order, new_mode);
    IF is_watching IS NOT NULL THEN
        unused := leasehold.notify_watchers(path, '+ ' || entry);
    END IF;
    IF ahead IS NULL THEN
        listing := concat('* ', entry, E'\n~ ', leasehold.hint_prefix(), new_order - 1);
    ELSE
        IF is_watching THEN
            SELECT count(*) INTO len FROM leasehold.entries WHERE queue = path AND entry_order > empty_up_to;
        END IF;
        -- A shared entry may be granted at once. A short listing saves its session a watch.
        IF new_mode <> 'x' THEN
            SELECT string_agg(concat_ws(' ', '*', attempt, entry_order, version, mode), E'\n') INTO listing
                FROM (SELECT attempt, entry_order, version, mode FROM leasehold.entries
                    WHERE queue = path AND entry_order > empty_up_to ORDER BY entry_order LIMIT 17) AS first
                HAVING count(*) <= 16;
        END IF;
    END IF;
    RETURN concat_ws(E'\n', concat_ws(' ', 'placed', new_order, len),
        '+ ' || entry, concat_ws(' ', '^', new_order, attempt_id, ahead), listing);
END $$;


--
-- Name: fence(text, text, boolean); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.fence(name text, token text, shared boolean DEFAULT false) RETURNS void
    LANGUAGE plpgsql
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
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


--
-- Name: fence_blockers(bigint, text, boolean); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.fence_blockers(gate bigint, token text, is_shared boolean) RETURNS integer[]
    LANGUAGE sql
    AS $$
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


--
-- Name: fence_check(text, text, boolean, boolean); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.fence_check(fence_name text, token text, is_shared boolean, lock_row boolean) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: fence_close_gates(bigint, boolean); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.fence_close_gates(gate bigint, is_shared boolean) RETURNS boolean
    LANGUAGE plpgsql
    SET lock_timeout TO '1s'
    AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(gate);
    IF NOT is_shared THEN
        PERFORM pg_advisory_xact_lock(gate # 1);
    END IF;
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END $$;


--
-- Name: fence_gate(text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.fence_gate(fence_name text) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$ SELECT hashtextextended(fence_name COLLATE "C", 7235139572) $$;


--
-- Name: fence_raise(text, text, boolean); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.fence_raise(fence_name text, token text, is_shared boolean) RETURNS void
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: fence_word_key(bigint, integer); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.fence_word_key(gate bigint, word integer) RETURNS integer
    LANGUAGE sql IMMUTABLE
    AS $$ SELECT ((gate >> 32) & 2147483640)::int + word $$;


--
-- Name: hint_prefix(); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.hint_prefix() RETURNS text
    LANGUAGE sql STABLE
    AS $$
    SELECT concat((date_part('epoch', pg_postmaster_start_time()) * 1e6)::bigint, '.',
        pg_relation_filenode('leasehold.entries'), ':')
$$;


--
-- Name: limit_of(text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.limit_of(mode text) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$ SELECT CASE WHEN mode LIKE 'p%' THEN rtrim(split_part(mode, 'of', 2), 'g')::bigint END $$;


--
-- Name: load_queue(text, text, boolean, text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.load_queue(session_id text, path text, only_own boolean, hint text) RETURNS text
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM pg_advisory_xact_lock_shared(leasehold.removal_key(path)),
        pg_advisory_xact_lock_shared(leasehold.path_key(path));
    RETURN (
        SELECT concat_ws(E'\n',
            concat_ws(' ', 'listed', (SELECT last_value FROM leasehold.revision),
                coalesce(min(place) FILTER (WHERE session = session_id) - 1, 0),
                min(expires_in_ms) FILTER (WHERE session <> session_id)),
            string_agg(line, E'\n') FILTER (WHERE NOT only_own OR session_id IN (session, next_session)))
        FROM (
            SELECT concat_ws(' ', '*', attempt, entry_order, version, mode) AS line, session,
                lead(session) OVER in_order AS next_session, row_number() OVER in_order AS place,
                greatest(0, (SELECT ceil((date_part('epoch', expires_at) - date_part('epoch', clock_timestamp())) * 1000)
                    FROM leasehold.sessions WHERE id = e.session))::bigint AS expires_in_ms
            FROM leasehold.entries e WHERE queue = path AND entry_order > leasehold.empty_up_to(hint)
            WINDOW in_order AS (ORDER BY entry_order)) AS listing);
END $$;


--
-- Name: load_register(text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.load_register(register_path text) RETURNS text
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM pg_advisory_xact_lock_shared(leasehold.path_key(register_path));
    RETURN concat_ws(' ', 'listed', coalesce((SELECT version FROM leasehold.registers WHERE path = register_path), 0),
        (SELECT last_value FROM leasehold.revision));
END $$;


--
-- Name: lock_session(text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.lock_session(session_id text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
DECLARE
    unused text := pg_advisory_xact_lock_shared(leasehold.session_key(session_id));
    reached bigint;
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE feature_not_supported USING MESSAGE = 'the functions of leasehold need READ COMMITTED';
    END IF;
    SELECT revision INTO reached FROM leasehold.sessions WHERE id = session_id AND expires_at > clock_timestamp();
    RETURN reached;
END $$;


--
-- Name: notify_owner(text, text, text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.notify_owner(session_id text, path text, line text) RETURNS void
    LANGUAGE plpgsql
    AS $$
DECLARE
    unused text := pg_notify('leasehold_' || session_id, concat('o', path, ' ', line));
BEGIN
END $$;


--
-- Name: notify_watchers(text, text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.notify_watchers(watched_path text, line text) RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM pg_notify('leasehold_' || session, concat('w', path, ' ', line))
        FROM leasehold.watchers WHERE path = watched_path;
END $$;


--
-- Name: open_session(text, bigint); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.open_session(session_id text, ttl_ms bigint) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    recorded bigint := greatest(
        (SELECT max(reached) FROM leasehold.layout), (SELECT max(revision) FROM leasehold.sessions));
    new_ttl interval := ttl_ms * interval '1 millisecond';
BEGIN
    IF recorded > (SELECT last_value FROM leasehold.revision) THEN
        RETURN 'behind';
    END IF;
    INSERT INTO leasehold.sessions
        VALUES (session_id, new_ttl, clock_timestamp() + new_ttl, nextval('leasehold.revision'));
    PERFORM leasehold.record_revision();
    RETURN 'ok';
END $$;


--
-- Name: path_key(text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.path_key(path text) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$ SELECT hashtextextended(path, 7235139571) $$;


--
-- Name: record_revision(); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.record_revision() RETURNS void
    LANGUAGE sql
    AS $$
    UPDATE leasehold.layout SET reached = greatest(reached, (SELECT last_value FROM leasehold.revision))
        WHERE installed = (SELECT installed FROM leasehold.layout LIMIT 1 FOR UPDATE SKIP LOCKED)
$$;


--
-- Name: refusal(text, text, bigint); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.refusal(path text, new_mode text, empty_up_to bigint) RETURNS text
    LANGUAGE plpgsql
    AS $$
BEGIN
    RETURN (
        SELECT CASE
            WHEN new_mode = 's' AND bool_and(mode = 's') THEN NULL
            WHEN bool_and(mode LIKE 'p%') AND leasehold.count_of(new_mode) + sum(leasehold.count_of(mode))
                <= least(leasehold.limit_of(new_mode), min(leasehold.limit_of(mode))) THEN NULL
            WHEN bool_and(is_alive IS TRUE) THEN 'busy'
            ELSE 'stale' END
        FROM (
            SELECT mode, (SELECT expires_at > clock_timestamp() FROM leasehold.sessions WHERE id = e.session) AS is_alive
            FROM leasehold.entries e WHERE queue = path AND entry_order > empty_up_to
            ORDER BY entry_order LIMIT CASE WHEN new_mode = 'x' THEN 1 END) AS ahead);
END $$;


--
-- Name: removal_key(text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.removal_key(path text) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$ SELECT hashtextextended(path, 7235139574) $$;


--
-- Name: remove_entry(text, text, text, text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.remove_entry(path text, attempt_id text, caller text DEFAULT ''::text, hint text DEFAULT NULL::text) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    unused text := pg_advisory_xact_lock(leasehold.removal_key(path));
    removed_order bigint; owner text; is_watched boolean; revision bigint;
    successor text[]; -- attempt, session, mode
    ahead text; removal text; succession text; new_hint text;
BEGIN
    IF NOT pg_try_advisory_xact_lock(leasehold.path_key(path)) THEN
        PERFORM pg_advisory_xact_lock(leasehold.path_key(path))
            WHERE EXISTS (SELECT FROM leasehold.watchers w WHERE w.path = remove_entry.path)
                OR (SELECT entry_order FROM leasehold.entries WHERE queue = path
                    AND entry_order > (SELECT entry_order FROM leasehold.entries
                        WHERE attempt = attempt_id AND queue IS NOT DISTINCT FROM path)
                    ORDER BY entry_order LIMIT 1) IS NULL;
    END IF;
    DELETE FROM leasehold.entries e WHERE attempt = attempt_id AND queue IS NOT DISTINCT FROM remove_entry.path
        RETURNING entry_order, session,
            EXISTS (SELECT FROM leasehold.watchers w WHERE w.path = e.queue),
            (SELECT ARRAY[attempt, session, mode] FROM leasehold.entries
                WHERE queue = e.queue AND entry_order > e.entry_order ORDER BY entry_order LIMIT 1)
        INTO removed_order, owner, is_watched, successor;
    IF NOT FOUND THEN
        RETURN E'gone\n!';
    END IF;
    revision := nextval('leasehold.revision');
    removal := concat_ws(' ', '-', revision, attempt_id);
    IF is_watched OR owner <> caller THEN
        unused := set_config('synchronous_commit', 'on', true);
        unused := leasehold.notify_watchers(path, removal);
    END IF;
    IF owner <> caller THEN
        unused := leasehold.notify_owner(owner, path, '!');
    END IF;
    IF successor IS NOT NULL THEN
        SELECT concat_ws(' ', attempt, entry_order, version, mode) INTO ahead FROM leasehold.entries
            WHERE queue = path AND entry_order > leasehold.empty_up_to(hint) AND entry_order < removed_order
            ORDER BY entry_order DESC LIMIT 1;
        succession := concat_ws(' ', '^', revision, successor[1], ahead);
        IF ahead IS NULL THEN
            new_hint := concat('~ ', leasehold.hint_prefix(), removed_order);
            IF successor[2] <> caller AND successor[3] = 'x' THEN
                unused := leasehold.notify_owner(successor[2], path, succession);
            END IF;
        END IF;
    END IF;
    RETURN concat_ws(E'\n', concat_ws(' ', 'removed', revision, (owner = caller)::int),
        removal, CASE WHEN successor[2] = caller THEN succession END, new_hint);
END $$;


--
-- Name: renew_session(text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.renew_session(session_id text) RETURNS text
    LANGUAGE plpgsql
    AS $$
BEGIN
    UPDATE leasehold.sessions
        SET expires_at = clock_timestamp() + ttl,
            revision = greatest(revision, (SELECT last_value FROM leasehold.revision))
        WHERE id = session_id AND expires_at > clock_timestamp();
    RETURN CASE WHEN FOUND THEN 'ok' ELSE 'lost' END;
END $$;


--
-- Name: require_fence(); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.require_fence() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
BEGIN
    IF strpos(current_setting('leasehold.fenced', true), '[' || leasehold.fence_gate(TG_ARGV[0]) || ']') > 0 THEN
        -- A trigger FOR EACH ROW would skip the row after NULL.
        RETURN CASE TG_OP WHEN 'DELETE' THEN OLD ELSE NEW END;
    END IF;
    RAISE 'a write to % is not fenced; SELECT leasehold.fence(%, token) first in the transaction',
        TG_RELID::regclass, quote_nullable(TG_ARGV[0]) USING ERRCODE = 'LH004';
END $$;


--
-- Name: revision_after(bigint); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.revision_after(known bigint) RETURNS bigint
    LANGUAGE sql
    AS $$
    SELECT CASE WHEN pg_sequence_last_value('leasehold.revision') >= known THEN nextval('leasehold.revision') END
$$;


--
-- Name: session_key(text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.session_key(session_id text) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$ SELECT hashtextextended(session_id, 7235139573) $$;


--
-- Name: sweep(); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.sweep() RETURNS boolean
    LANGUAGE plpgsql
    SET lock_timeout TO '100ms'
    AS $$
DECLARE
    session_id text;
BEGIN
    FOR session_id IN
        SELECT id FROM leasehold.sessions WHERE expires_at IS NULL OR expires_at <= clock_timestamp()
        ORDER BY random() LIMIT 8
    LOOP
        BEGIN
            CONTINUE WHEN NOT pg_try_advisory_xact_lock(leasehold.session_key(session_id));
            IF leasehold.close_if_expired(session_id, NULL) THEN
                RETURN true;
            END IF;
        EXCEPTION WHEN OTHERS THEN
            RAISE WARNING 'leasehold cannot remove the expired session %: %', session_id, SQLERRM;
        END;
    END LOOP;
    RETURN false;
END $$;


--
-- Name: sweep_queue(text, text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.sweep_queue(path text, hint text DEFAULT NULL::text) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
DECLARE
    session_id text;
BEGIN
    SELECT session INTO session_id FROM leasehold.entries e
        WHERE queue = path AND entry_order > leasehold.empty_up_to(hint)
            AND (SELECT expires_at > clock_timestamp() FROM leasehold.sessions WHERE id = e.session) IS NOT TRUE
        ORDER BY entry_order LIMIT 1;
    RETURN FOUND AND leasehold.close_if_expired(session_id, path);
END $$;


--
-- Name: update_entry(text, text, text, text, bytea, bigint); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.update_entry(session_id text, path text, attempt_id text, new_mode text, new_value bytea, if_version bigint) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    entry record;
    new_version bigint;
BEGIN
    IF leasehold.lock_session(session_id) IS NULL THEN
        RETURN 'lost';
    END IF;
    PERFORM pg_advisory_xact_lock(leasehold.removal_key(path)), pg_advisory_xact_lock(leasehold.path_key(path));
    SELECT entry_order, version, session INTO entry FROM leasehold.entries
        WHERE attempt = attempt_id AND queue IS NOT DISTINCT FROM path;
    IF NOT FOUND THEN
        RETURN 'gone';
    ELSIF entry.version <> if_version THEN
        RETURN 'differs';
    END IF;
    new_version := leasehold.revision_after(entry.version);
    IF new_version IS NULL THEN
        RETURN 'behind';
    END IF;
    UPDATE leasehold.entries SET mode = new_mode, value = new_value, version = new_version
        WHERE queue = path AND entry_order = entry.entry_order;
    PERFORM leasehold.notify_watchers(path, concat_ws(' ', '+', attempt_id, entry.entry_order, new_version, new_mode));
    IF entry.session <> session_id THEN
        PERFORM leasehold.notify_owner(entry.session, path, '!');
    END IF;
    RETURN concat_ws(' ', 'done', new_version, (entry.session = session_id)::int);
END $$;


--
-- Name: watch(text, text[]); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.watch(session_id text, paths text[]) RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF leasehold.lock_session(session_id) IS NOT NULL THEN
        INSERT INTO leasehold.watchers SELECT unnest(paths), session_id ON CONFLICT DO NOTHING;
    END IF;
END $$;


--
-- Name: withdraw(text, text, text, boolean, text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.withdraw(session_id text, path text, attempt_id text, needs_tombstone boolean, hint text) RETURNS text
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF leasehold.lock_session(session_id) IS NULL THEN
        RETURN 'lost';
    ELSIF needs_tombstone THEN
        PERFORM pg_advisory_xact_lock(leasehold.removal_key(path)), pg_advisory_xact_lock(leasehold.path_key(path)),
            set_config('synchronous_commit', 'on', true);
        -- An update is a write, so a repeated request also waits until the tombstone is durable.
        INSERT INTO leasehold.tombstones AS t VALUES (path, attempt_id, session_id)
            ON CONFLICT (attempt, queue) DO UPDATE SET session = t.session;
    END IF;
    RETURN leasehold.remove_entry(path, attempt_id, session_id, hint);
END $$;


--
-- Name: write_register(text, text, bytea, text, bigint, text, text, bigint, text); Type: FUNCTION; Schema: leasehold; Owner: -
--

CREATE FUNCTION leasehold.write_register(session_id text, register_path text, new_value bytea, write_id text, if_version bigint, held_queue text, held_attempt text, held_order bigint, held_mode text) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    reached bigint := leasehold.lock_session(session_id);
    old_version bigint; new_version bigint;
BEGIN
    IF reached IS NULL THEN
        RETURN 'lost';
    END IF;
    IF held_queue IS NOT NULL THEN
        -- Prevents a change of the entry until the commit.
        PERFORM pg_advisory_xact_lock_shared(leasehold.removal_key(held_queue));
        IF NOT EXISTS (SELECT FROM leasehold.entries JOIN leasehold.sessions ON id = session
            WHERE queue = held_queue AND entry_order = held_order AND attempt = held_attempt
                AND rtrim(mode, 'g') = held_mode AND expires_at > clock_timestamp()) THEN
            RETURN 'not-held';
        END IF;
    END IF;
    PERFORM pg_advisory_xact_lock(leasehold.path_key(register_path));
    SELECT version INTO old_version FROM leasehold.registers WHERE path = register_path;
    IF coalesce(old_version, 0) <> if_version THEN
        RETURN 'differs';
    END IF;
    new_version := leasehold.revision_after(greatest(reached, old_version));
    IF new_version IS NULL THEN
        RETURN 'behind';
    END IF;
    INSERT INTO leasehold.registers VALUES (register_path, new_version, new_value, write_id)
        ON CONFLICT (path) DO UPDATE SET version = new_version, value = new_value, last_write = write_id;
    PERFORM leasehold.notify_watchers(register_path, concat_ws(' ', '=', new_version, new_version));
    RETURN concat('written ', new_version);
END $$;


SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: entries; Type: TABLE; Schema: leasehold; Owner: -
--

CREATE TABLE leasehold.entries (
    queue text NOT NULL COLLATE pg_catalog."C",
    entry_order bigint NOT NULL,
    attempt text NOT NULL COLLATE pg_catalog."C",
    version bigint NOT NULL,
    session text NOT NULL COLLATE pg_catalog."C",
    mode text NOT NULL COLLATE pg_catalog."C",
    value bytea NOT NULL
)
WITH (vacuum_truncate=off);


--
-- Name: fences; Type: TABLE; Schema: leasehold; Owner: -
--

CREATE TABLE leasehold.fences (
    name text NOT NULL COLLATE pg_catalog."C",
    exclusive text DEFAULT '00000000000000000000000000000000'::text NOT NULL COLLATE pg_catalog."C",
    shared text DEFAULT '00000000000000000000000000000000'::text NOT NULL COLLATE pg_catalog."C"
);


--
-- Name: revision; Type: SEQUENCE; Schema: leasehold; Owner: -
--

CREATE SEQUENCE leasehold.revision
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


--
-- Name: layout; Type: TABLE; Schema: leasehold; Owner: -
--

CREATE TABLE leasehold.layout (
    version integer DEFAULT 5 NOT NULL,
    reached bigint DEFAULT nextval('leasehold.revision'::regclass) NOT NULL,
    installed timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);


--
-- Name: registers; Type: TABLE; Schema: leasehold; Owner: -
--

CREATE TABLE leasehold.registers (
    path text NOT NULL COLLATE pg_catalog."C",
    version bigint NOT NULL,
    value bytea NOT NULL,
    last_write text NOT NULL COLLATE pg_catalog."C"
);


--
-- Name: sessions; Type: TABLE; Schema: leasehold; Owner: -
--

CREATE TABLE leasehold.sessions (
    id text NOT NULL COLLATE pg_catalog."C",
    ttl interval NOT NULL,
    expires_at timestamp with time zone,
    revision bigint DEFAULT 0 NOT NULL,
    CONSTRAINT sessions_end CHECK (isfinite(expires_at))
)
WITH (fillfactor='50');


--
-- Name: tombstones; Type: TABLE; Schema: leasehold; Owner: -
--

CREATE TABLE leasehold.tombstones (
    queue text NOT NULL COLLATE pg_catalog."C",
    attempt text NOT NULL COLLATE pg_catalog."C",
    session text NOT NULL COLLATE pg_catalog."C"
);


--
-- Name: watchers; Type: TABLE; Schema: leasehold; Owner: -
--

CREATE TABLE leasehold.watchers (
    path text NOT NULL COLLATE pg_catalog."C",
    session text NOT NULL COLLATE pg_catalog."C"
)
WITH (vacuum_truncate=off);


--
-- Name: reports; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.reports (
    body text
);


--
-- Data for Name: entries; Type: TABLE DATA; Schema: leasehold; Owner: -
--



--
-- Data for Name: fences; Type: TABLE DATA; Schema: leasehold; Owner: -
--

INSERT INTO leasehold.fences VALUES ('report/ü', '0000000000066451d7291d6d00000000', '00000000000000000000000000000000');
INSERT INTO leasehold.fences VALUES ('read only', '00000000000000000000000000000000', '0000000000066451d7291d6d00000000');


--
-- Data for Name: layout; Type: TABLE DATA; Schema: leasehold; Owner: -
--

INSERT INTO leasehold.layout VALUES (5, 1799152525188463, '2027-01-05 12:35:25.197646+00');


--
-- Data for Name: registers; Type: TABLE DATA; Schema: leasehold; Owner: -
--

INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/!format', 1799152525188395, '\x32206c65617365686f6c6420302e342e30', 'f0c5a028d93836adddb284c0052282d0');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/registers/never%20written', 1799152525188396, '\x6c65617365686f6c642f312072657365727665640a', '28f33e138240d25c3225c760a903f551');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/registers/a', 1799152525188397, '\x6c65617365686f6c642f31202d3a643161636261393932623330313633320a706c61696e', 'a73268717cc81d571befcd51934748b3');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/registers/A', 1799152525188398, '\x6c65617365686f6c642f31202d3a386561343366373238373265303162630a', '39d0012cf2bdf02e9b2196efde38db4e');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/registers/a%2Fb', 1799152525188399, '\x6c65617365686f6c642f31202d3a313461396663613137323764396135330aff000d0a', '318ec3519c32e664d1a97e2c414f5ead');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/registers/%2E.', 1799152525188400, '\x6c65617365686f6c642f31202d3a633436333930333036396264633166390a6c65617365686f6c642f312072657365727665640a', 'd677cf5d0d58f8cd6a390bbcd059d28f');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/registers/%21format', 1799152525188401, '\x6c65617365686f6c642f31202d3a376332303335643033313639336534390a6e6f7420746865206d61726b6572', '2e4f79a7faa7a4e28a1303d7e9865083');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/registers/%20%27na%C3%AFve%27%20%22%E9%94%81%22%20%F0%9F%94%92%20%252F%20%2A~%5C', 1799152525188402, '\x6c65617365686f6c642f31202d3a326665323364666265313665353935300a76c3a46c7565', '939baecf5478cbb6f01428e5ecd639be');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/registers/long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-long-', 1799152525188403, '\x6c65617365686f6c642f31202d3a356237396637333935366165373361310a746865206c6f6e67657374206e616d65', 'c19a52aa72c3808c86781426208d09fe');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/registers/settings.json', 1799152525188405, '\x6c65617365686f6c642f3120313739393135323532353138383430343a323165383237396462383038383430660a7b226c696d6974223a372c226f776e6572223a6e756c6c2c22726567696f6e73223a5b226575222c22e4b8ade59bbd225d7d', 'c03731fbaf5cc6aa7aacca94376e67e0');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/schedule-states/backup%2Fdb%20%E5%A4%9C', 1799152525188459, '\x6c65617365686f6c642f3120313739393135323532353138383435363a6536366464396538663161623431383620313739393135323532353138383435353a3838633637303533316431333863653820313739393135323532353138383435343a6364336431356634323464396235383220313739393135323532353138383435333a3961636261333738366335653639396520313739393135323532353138383435323a6338343836366164366336313962653120313739393135323532353138383435313a326661363737316435613838663464380a7363686564756c652f310a74696d657461626c65203330253230322532302a2532302a2532302a2532304575726f70652f4265726c696e0a6e65787420313734383939373030303030300a726561647920313734383931303630303030360a6661696c7572657320310a626567756e20313734383931303630303030300a63757272656e7420313734383931303630303030302066616c736520310a726574727920313734383931343230303030360a7061757365640a73756363657373203137343838323432303030303020312077254333254142622532303126613d6225323520313734383832343230303030332031373438383234323030303037200a6661696c757265203137343839313036303030303020312077254333254142622532303126613d6225323520313734383931303630303030322031373438393130363030303036206469736b25323031303025323525323066756c6c2530416f6e2532302f646f6e6e25433325413965730a', 'd07ac28d7920e87bcf652f4809a4a162');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/registers/last%20token', 1799152525188462, '\x6c65617365686f6c642f31202d3a323633363536323263363531366432320a22303030303030303030303036363435316437323931643664303030303030303022', '2af687b923585378104d00362a87b3b6');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/registers/visits%3A%7Beu%7D', 1799152525188411, '\x6c65617365686f6c642f3120313739393135323532353138383431303a3630396631343238353532623131323120313739393135323532353138383430393a3836383133396166306337666164623320313739393135323532353138383430383a346662623430653736373463376336360a2d39303037313939323534373430393933', 'c6e9d2a119964672f4befc665b3025fa');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/barriers/maintenance%2Feu%20%231', 1799152525188413, '\x6c65617365686f6c642f3120313739393135323532353138383431323a336461323036386530346130366431310a736574', '108ab9bca9029c9e641d5d948f9a3bea');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/barriers/maintenance', 1799152525188416, '\x6c65617365686f6c642f3120313739393135323532353138383431353a6661636234346466376166643164306620313739393135323532353138383431343a336433333766376364383661616465340a6c6966746564', '780ae53112962acdeff752ed59978028');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/latches/shards%20ready%3F', 1799152525188418, '\x6c65617365686f6c642f3120313739393135323532353138383431373a366536616563613733363135316431300a66697273743d3137393931353235323531383834313726726f756e643d3137393931353235323531383834313726636f756e743d33266c6566743d32', '83cc0c6e79623d59579edfaa89f114fb');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/double-barrier-rounds/map%E2%86%92reduce', 1799152525188424, '\x726f756e643d312670686173653d646f6e6526706172746965733d65653433653237323366383839316234303030303030303030303030303030312c6565343365323732336638383931623430303030303030303030303030303032', 'd32a1c3d4c121b50b2b654f8d44bf063');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/once/c0ecc9a3!migrate%252Fv2%20100%2525%2F', 1799152525188428, '\x61743d3137343838323330303031343226746f6f6b3d3026657870697265733d6e657665722662793d656534336532373233663838393162343030303030303030303030303030303326686f73743d77254333254142622532303125323661253344622532350aff000a61743d3126746f6f6b3d32', 'e84e957718dc5d2bf355942e5a8949c3');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/!times', 1799152525188430, '\x313734383832333030303134350a31373438383233303030313435207725433325414262253230312532366125334462253235', 'e6df8539b5f8c426c9d5d8a3789bce8f');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/once/366ab9b2!billing%252Feu%25252F%2F2025%2F06%20%C3%BC', 1799152525188436, '\x61743d3137343838323330303031353226746f6f6b3d3026657870697265733d6e657665722662793d656534336532373233663838393162343030303030303030303030303030303526686f73743d77254333254142622532303125323661253344622532350a323032352f303620c3bc', '0e89e67656367ce31e9b30c00757774b');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/once/61f09824!billing%252Feu%25252F%2F2025%2F05%20%C3%BC', 1799152525188438, '\x61743d3137343838323330303031343826746f6f6b3d3026657870697265733d313734393432373830303135322662793d656534336532373233663838393162343030303030303030303030303030303426686f73743d77254333254142622532303125323661253344622532350a323032352f303520c3bc', '48c3a1e51f681af45666fe7f90b52664');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/once/a231dd15!billing%252Feu%25252F', 1799152525188439, '\x656534336532373233663838393162343030303030303030303030303030303520323032352f303620c3bc', 'b0b45927c7283c15664e6a486f86708f');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/once/de5b4240!export%2F..', 1799152525188441, '\x61743d3137343838323330303031353926746f6f6b3d3026657870697265733d313735313431353030303135392662793d656534336532373233663838393162343030303030303030303030303030303626686f73743d77254333254142622532303125323661253344622532350a', 'cda7f2d5333411ef7546b64d8f7a2298');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/once/528cbd23!export%2F%21', 1799152525188444, '\x61743d3137343838323330303031363426746f6f6b3d3026657870697265733d313734383832363630303136342662793d656534336532373233663838393162343030303030303030303030303030303726686f73743d77254333254142622532303125323661253344622532350a', '014b4242d4f289a521a4c10f68aae8b8');
INSERT INTO leasehold.registers VALUES ('%C3%A9quipe/prod%201/schedule-states/hourly', 1799152525188448, '\x6c65617365686f6c642f3120313739393135323532353138383434373a616434326235386334386662346334360a7363686564756c652f310a74696d657461626c6520657665727925323031680a6e65787420313734383832363030303030300a726561647920313734383832333030303137300a6661696c7572657320300a', '44e732fd60526186cb297ffbbe8bb856');


--
-- Data for Name: sessions; Type: TABLE DATA; Schema: leasehold; Owner: -
--



--
-- Data for Name: tombstones; Type: TABLE DATA; Schema: leasehold; Owner: -
--



--
-- Data for Name: watchers; Type: TABLE DATA; Schema: leasehold; Owner: -
--



--
-- Data for Name: reports; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.reports VALUES ('first');


--
-- Name: revision; Type: SEQUENCE SET; Schema: leasehold; Owner: -
--

SELECT pg_catalog.setval('leasehold.revision', 1799152525188463, true);


--
-- Name: entries entries_pkey; Type: CONSTRAINT; Schema: leasehold; Owner: -
--

ALTER TABLE ONLY leasehold.entries
    ADD CONSTRAINT entries_pkey PRIMARY KEY (queue, entry_order);


--
-- Name: fences fences_name_exclusive_key; Type: CONSTRAINT; Schema: leasehold; Owner: -
--

ALTER TABLE ONLY leasehold.fences
    ADD CONSTRAINT fences_name_exclusive_key UNIQUE (name, exclusive);


--
-- Name: fences fences_pkey; Type: CONSTRAINT; Schema: leasehold; Owner: -
--

ALTER TABLE ONLY leasehold.fences
    ADD CONSTRAINT fences_pkey PRIMARY KEY (name);


--
-- Name: layout layout_pkey; Type: CONSTRAINT; Schema: leasehold; Owner: -
--

ALTER TABLE ONLY leasehold.layout
    ADD CONSTRAINT layout_pkey PRIMARY KEY (installed);


--
-- Name: registers registers_pkey; Type: CONSTRAINT; Schema: leasehold; Owner: -
--

ALTER TABLE ONLY leasehold.registers
    ADD CONSTRAINT registers_pkey PRIMARY KEY (path);


--
-- Name: sessions sessions_pkey; Type: CONSTRAINT; Schema: leasehold; Owner: -
--

ALTER TABLE ONLY leasehold.sessions
    ADD CONSTRAINT sessions_pkey PRIMARY KEY (id);


--
-- Name: tombstones tombstones_pkey; Type: CONSTRAINT; Schema: leasehold; Owner: -
--

ALTER TABLE ONLY leasehold.tombstones
    ADD CONSTRAINT tombstones_pkey PRIMARY KEY (attempt, queue);


--
-- Name: watchers watchers_pkey; Type: CONSTRAINT; Schema: leasehold; Owner: -
--

ALTER TABLE ONLY leasehold.watchers
    ADD CONSTRAINT watchers_pkey PRIMARY KEY (path, session);


--
-- Name: entries_by_attempt; Type: INDEX; Schema: leasehold; Owner: -
--

CREATE INDEX entries_by_attempt ON leasehold.entries USING btree (attempt);


--
-- Name: entries_by_session; Type: INDEX; Schema: leasehold; Owner: -
--

CREATE INDEX entries_by_session ON leasehold.entries USING btree (session);


--
-- Name: tombstones_by_session; Type: INDEX; Schema: leasehold; Owner: -
--

CREATE INDEX tombstones_by_session ON leasehold.tombstones USING btree (session);


--
-- Name: watchers_by_session; Type: INDEX; Schema: leasehold; Owner: -
--

CREATE INDEX watchers_by_session ON leasehold.watchers USING btree (session);


--
-- Name: reports fenced; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER fenced BEFORE INSERT ON public.reports FOR EACH STATEMENT EXECUTE FUNCTION leasehold.require_fence('report/ü');


--
-- PostgreSQL database dump complete
--


