-- The tables and functions of the locks. Clients change the tables only through the functions.
--
-- 1. A change of a path holds the path's advisory lock, and draws its revision under that lock. The
--    lock is released after the commit is visible. So changes appear in the order of their
--    revisions, and a listing under the shared lock is exact as of the sequence's last value.
--    An enqueue keeps the lock during its flush, and a handoff should not wait for that. So a queue
--    has a second lock, the *removal lock*, which all requests except an enqueue take first. The
--    removal of an entry needs only this lock if the entry has a successor and the queue has no
--    watcher. A concurrent enqueue then has another predecessor, which stays.
-- 2. Every change for a session holds the session's advisory lock in shared mode. The removal of the
--    session holds it exclusively, so no row is added behind the removal.
-- 3. Locks are taken in this order: a session, queues by name, a register. A transaction takes
--    about 64 locks at most, because advisory locks use the server's shared memory.
-- 4. Each statement must see all earlier commits, so the functions require READ COMMITTED.
-- 5. Only a session's withdrawal of its own entries may commit asynchronously, and only if no
--    session is notified as a watcher. A crash can bring such an entry back, but it grants nothing.
-- 6. A commit with NOTIFY locks out all other such commits of the server, and wakes every listener
--    of the database. So only these sessions are notified: the watchers of the path, the owner of
--    an exclusive entry that has become first, and the owner of an entry that another session
--    changed.
--
-- A reply is an outcome with its numbers, and then lines. A notification is a channel and a line.
--
--     + ENTRY                     an entry was created or changed: ATTEMPT ORDER VERSION MODE
--     - REVISION ATTEMPT          an entry was removed
--     ^ REVISION ATTEMPT [ENTRY]  the predecessor of an entry, if there is any
--     = VERSION REVISION          the version of a register
--     !                           the session must load its entries of this queue again
--     * ENTRY                     an entry of a listing
--     ~ HINT                      the argument `hint` for the next call on this queue

-- Orders, versions and revisions. Cached numbers could be older than another connection's.
CREATE SEQUENCE leasehold.revision AS bigint CACHE 1;

-- A schema that is created again must not repeat tokens. No server draws a number per microsecond.
SELECT setval('leasehold.revision', (date_part('epoch', clock_timestamp()) * 1e6)::bigint);

-- A client rejects an unknown version. `reached` is a value that the sequence has had. Logical
-- replication copies the row, but not the sequence. A subscriber may have a row of its own, so the
-- key differs between installations. The defaults restore the row after a dump without data.
CREATE TABLE leasehold.layout (
    version   int         NOT NULL DEFAULT 5,
    reached   bigint      NOT NULL DEFAULT nextval('leasehold.revision'),
    installed timestamptz PRIMARY KEY DEFAULT clock_timestamp()
);

INSERT INTO leasehold.layout DEFAULT VALUES;

-- `expires_at` is NULL once the session has ended. The column has no index, so a renewal changes
-- only the row. `revision` is the sequence's value at the last renewal.
CREATE TABLE leasehold.sessions (
    id          text        COLLATE "C" PRIMARY KEY,
    ttl         interval    NOT NULL,
    expires_at  timestamptz CONSTRAINT sessions_end CHECK (isfinite(expires_at)),
    revision    bigint      NOT NULL DEFAULT 0
) WITH (fillfactor = 50);

-- A lookup by attempt compares the queue with IS NOT DISTINCT FROM. Otherwise the planner may scan
-- the whole queue. Truncation after a vacuum would lock the table.
CREATE TABLE leasehold.entries (
    queue       text   COLLATE "C",
    entry_order bigint,
    attempt     text   COLLATE "C" NOT NULL,
    version     bigint NOT NULL,
    session     text   COLLATE "C" NOT NULL,
    mode        text   COLLATE "C" NOT NULL,
    value       bytea  NOT NULL,
    PRIMARY KEY (queue, entry_order)
) WITH (vacuum_truncate = off);
CREATE INDEX entries_by_attempt ON leasehold.entries (attempt);
CREATE INDEX entries_by_session ON leasehold.entries (session);

-- Withdrawn attempts whose enqueue may still arrive.
CREATE TABLE leasehold.tombstones (
    queue   text COLLATE "C",
    attempt text COLLATE "C",
    session text COLLATE "C" NOT NULL,
    PRIMARY KEY (attempt, queue)
);
CREATE INDEX tombstones_by_session ON leasehold.tombstones (session);

-- The sessions that are notified of every change of a queue or register.
CREATE TABLE leasehold.watchers (
    path    text COLLATE "C",
    session text COLLATE "C",
    PRIMARY KEY (path, session)
) WITH (vacuum_truncate = off);
CREATE INDEX watchers_by_session ON leasehold.watchers (session);

CREATE TABLE leasehold.registers (
    path       text   COLLATE "C" PRIMARY KEY,
    version    bigint NOT NULL,
    value      bytea  NOT NULL,
    last_write text   COLLATE "C" NOT NULL -- a random id
);

-- Helpers. The server inlines those written in SQL. The functions assign the result of a call to
-- `unused`, because PERFORM starts the executor and is slower.

CREATE FUNCTION leasehold.path_key(path text) RETURNS bigint IMMUTABLE LANGUAGE sql
    AS $$ SELECT hashtextextended(path, 7235139571) $$;
CREATE FUNCTION leasehold.removal_key(path text) RETURNS bigint IMMUTABLE LANGUAGE sql
    AS $$ SELECT hashtextextended(path, 7235139574) $$;
CREATE FUNCTION leasehold.session_key(session_id text) RETURNS bigint IMMUTABLE LANGUAGE sql
    AS $$ SELECT hashtextextended(session_id, 7235139573) $$;

-- The permit count and the limit of a semaphore's mode; NULL for other modes.
CREATE FUNCTION leasehold.count_of(mode text) RETURNS bigint IMMUTABLE LANGUAGE sql
    AS $$ SELECT CASE WHEN mode LIKE 'p%' THEN split_part(substr(mode, 2), 'of', 1)::bigint END $$;
CREATE FUNCTION leasehold.limit_of(mode text) RETURNS bigint IMMUTABLE LANGUAGE sql
    AS $$ SELECT CASE WHEN mode LIKE 'p%' THEN rtrim(split_part(mode, 'of', 2), 'g')::bigint END $$;

-- A hint says that a queue has no entry up to some order. An old snapshot keeps deleted rows, and a
-- scan skips them with the hint. Orders repeat after a failover or restore, so a hint names the
-- server process and the table's file, and is ignored if either has changed.
CREATE FUNCTION leasehold.hint_prefix() RETURNS text STABLE LANGUAGE sql AS $$
    SELECT concat((date_part('epoch', pg_postmaster_start_time()) * 1e6)::bigint, '.',
        pg_relation_filenode('leasehold.entries'), ':')
$$;
CREATE FUNCTION leasehold.empty_up_to(hint text) RETURNS bigint STABLE LANGUAGE sql AS $$
    SELECT CASE WHEN starts_with(hint, leasehold.hint_prefix()) THEN split_part(hint, ':', 2)::bigint ELSE 0 END
$$;

-- Draws a revision, or returns NULL if the sequence is behind `known`. A refusal draws no number.
-- Otherwise repeated requests would move the sequence past the rows, but not past all old tokens.
CREATE FUNCTION leasehold.revision_after(known bigint) RETURNS bigint LANGUAGE sql AS $$
    SELECT CASE WHEN pg_sequence_last_value('leasehold.revision') >= known THEN nextval('leasehold.revision') END
$$;

-- Sends a line to the replica of a session's own entries.
CREATE FUNCTION leasehold.notify_owner(session_id text, path text, line text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    unused text := pg_notify('leasehold_' || session_id, concat('o', path, ' ', line));
BEGIN
END $$;

CREATE FUNCTION leasehold.notify_watchers(watched_path text, line text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_notify('leasehold_' || session, concat('w', path, ' ', line))
        FROM leasehold.watchers WHERE path = watched_path;
END $$;

-- Sessions

-- Blocks the session's removal until the transaction ends, but allows renewals. Returns the
-- session's revision, or NULL if the session has ended.
CREATE FUNCTION leasehold.lock_session(session_id text) RETURNS bigint LANGUAGE plpgsql AS $$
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

-- Records the sequence's value in a row, unless another transaction is doing the same.
CREATE FUNCTION leasehold.record_revision() RETURNS void LANGUAGE sql AS $$
    UPDATE leasehold.layout SET reached = greatest(reached, (SELECT last_value FROM leasehold.revision))
        WHERE installed = (SELECT installed FROM leasehold.layout LIMIT 1 FOR UPDATE SKIP LOCKED)
$$;

CREATE FUNCTION leasehold.open_session(session_id text, ttl_ms bigint) RETURNS text LANGUAGE plpgsql AS $$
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

CREATE FUNCTION leasehold.renew_session(session_id text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    UPDATE leasehold.sessions
        SET expires_at = clock_timestamp() + ttl,
            revision = greatest(revision, (SELECT last_value FROM leasehold.revision))
        WHERE id = session_id AND expires_at > clock_timestamp();
    RETURN CASE WHEN FOUND THEN 'ok' ELSE 'lost' END;
END $$;

-- Makes a session a watcher of the paths. The next listing of a path waits for every change that
-- has not seen the new row. A crash ends the session's subscriptions, so the rows need no flush.
CREATE FUNCTION leasehold.watch(session_id text, paths text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF leasehold.lock_session(session_id) IS NOT NULL THEN
        INSERT INTO leasehold.watchers SELECT unnest(paths), session_id ON CONFLICT DO NOTHING;
    END IF;
END $$;

-- Ends a session, and removes a batch of its rows, or of its entries in a single queue. Returns
-- true if the call must be repeated.
CREATE FUNCTION leasehold.close_session(session_id text, only_queue text DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql AS $$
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

-- Works like close_session if the session has expired or has no row. Returns false otherwise.
CREATE FUNCTION leasehold.close_if_expired(session_id text, only_queue text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(leasehold.session_key(session_id));
    -- Fails during a renewal. A wait for a foreign transaction would occupy a place in the pool.
    IF (SELECT expires_at FROM leasehold.sessions WHERE id = session_id FOR UPDATE NOWAIT) > clock_timestamp() THEN
        RETURN false;
    END IF;
    PERFORM leasehold.close_session(session_id, only_queue);
    RETURN true;
END $$;

-- Removes a batch of the rows of an expired session. Returns true if the call must be repeated. A
-- session whose removal fails is skipped, so a locked or damaged row blocks no other session.
CREATE FUNCTION leasehold.sweep() RETURNS boolean LANGUAGE plpgsql SET lock_timeout = '100ms' AS $$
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

-- Removes a batch of a queue's entries whose session has expired or has no row. Returns true if the
-- call must be repeated. So a queue never waits for the clean-up of other queues.
CREATE FUNCTION leasehold.sweep_queue(path text, hint text DEFAULT NULL) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    session_id text;
BEGIN
    SELECT session INTO session_id FROM leasehold.entries e
        WHERE queue = path AND entry_order > leasehold.empty_up_to(hint)
            AND (SELECT expires_at > clock_timestamp() FROM leasehold.sessions WHERE id = e.session) IS NOT TRUE
        ORDER BY entry_order LIMIT 1;
    RETURN FOUND AND leasehold.close_if_expired(session_id, path);
END $$;

-- Moves the sequence above every number that any server has drawn: to the time in microseconds.
-- Call this after moving the tables with a tool that leaves sequences behind.
CREATE FUNCTION leasehold.advance_revision() RETURNS bigint LANGUAGE sql AS $$
    SELECT setval('leasehold.revision', greatest(
        (date_part('epoch', clock_timestamp()) * 1e6)::bigint,
        (SELECT max(reached) FROM leasehold.layout),
        (SELECT max(revision) FROM leasehold.sessions),
        (SELECT max(version) FROM leasehold.entries),
        (SELECT max(version) FROM leasehold.registers),
        -- Running sessions may draw numbers meanwhile.
        (SELECT last_value + 1000000 FROM leasehold.revision)))
$$;

-- Queues

-- Returns 'busy' if a new entry would have to wait, 'stale' if expired sessions may be the cause,
-- and NULL otherwise. The queue is locked and not empty.
CREATE FUNCTION leasehold.refusal(path text, new_mode text, empty_up_to bigint) RETURNS text LANGUAGE plpgsql AS $$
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

CREATE FUNCTION leasehold.enqueue(session_id text, path text, attempt_id text, new_mode text, new_value bytea,
    only_if_free boolean, hint text) RETURNS text LANGUAGE plpgsql AS $$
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

-- Removes an entry and notifies the sessions concerned. The session `caller` gets its lines in the
-- reply. An administrator passes only the queue and the attempt.
CREATE FUNCTION leasehold.remove_entry(path text, attempt_id text, caller text DEFAULT '', hint text DEFAULT NULL)
RETURNS text LANGUAGE plpgsql AS $$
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

CREATE FUNCTION leasehold.withdraw(session_id text, path text, attempt_id text, needs_tombstone boolean, hint text)
RETURNS text LANGUAGE plpgsql AS $$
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

CREATE FUNCTION leasehold.update_entry(session_id text, path text, attempt_id text, new_mode text, new_value bytea,
    if_version bigint) RETURNS text LANGUAGE plpgsql AS $$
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

-- Lists a queue as of a revision: all entries, or the session's entries with their predecessors.
-- Also returns the number of entries ahead of the session's first entry, and the milliseconds until
-- another session in the queue may expire.
CREATE FUNCTION leasehold.load_queue(session_id text, path text, only_own boolean, hint text) RETURNS text
LANGUAGE plpgsql AS $$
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

-- Lists an entry and all entries ahead. The row lock is a write, so the reply waits until the
-- synchronous standbys have this state.
CREATE FUNCTION leasehold.confirm_grant(path text, attempt_id text, hint text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT concat_ws(E'\n', 'listed', string_agg(concat_ws(' ', '*', attempt, entry_order, version, mode), E'\n'))
        FROM leasehold.entries WHERE queue = path AND entry_order > leasehold.empty_up_to(hint)
            AND entry_order <= (SELECT entry_order FROM leasehold.entries
                WHERE attempt = attempt_id AND queue IS NOT DISTINCT FROM path FOR KEY SHARE));
END $$;

-- Registers

CREATE FUNCTION leasehold.write_register(session_id text, register_path text, new_value bytea, write_id text,
    if_version bigint, held_queue text, held_attempt text, held_order bigint, held_mode text) RETURNS text
LANGUAGE plpgsql AS $$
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

CREATE FUNCTION leasehold.delete_register(session_id text, register_path text, if_version bigint) RETURNS text
LANGUAGE plpgsql AS $$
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

-- Returns the version of a register as of a revision.
CREATE FUNCTION leasehold.load_register(register_path text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock_shared(leasehold.path_key(register_path));
    RETURN concat_ws(' ', 'listed', coalesce((SELECT version FROM leasehold.registers WHERE path = register_path), 0),
        (SELECT last_value FROM leasehold.revision));
END $$;
