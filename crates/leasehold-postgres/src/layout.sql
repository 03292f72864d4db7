CREATE SCHEMA leasehold;

-- A single row with the layout's version. A client rejects an unknown version.
CREATE TABLE leasehold.layout (version int NOT NULL);
INSERT INTO leasehold.layout VALUES (4);

-- Orders, versions and revisions. CACHE 1 (the default) is required: cached numbers could be older
-- than another connection's.
CREATE SEQUENCE leasehold.revision AS bigint CACHE 1;
-- Until a sequence is first used, last_value is the next number.
SELECT nextval('leasehold.revision');

CREATE TABLE leasehold.sessions (
    id          text        COLLATE "C" PRIMARY KEY,
    ttl         interval    NOT NULL,
    -- An infinite session would block its queues forever, and give no time for the next sweep.
    expires_at  timestamptz NOT NULL CONSTRAINT sessions_end CHECK (isfinite(expires_at))
);
CREATE INDEX sessions_by_expiry ON leasehold.sessions (expires_at);

CREATE TABLE leasehold.entries (
    queue       text   COLLATE "C" NOT NULL,
    attempt     text   COLLATE "C" NOT NULL CHECK (attempt ~ '^[0-9a-f]{32}$'),
    entry_order bigint NOT NULL,
    version     bigint NOT NULL,
    session     text   COLLATE "C" NOT NULL REFERENCES leasehold.sessions ON DELETE CASCADE,
    mode        text   COLLATE "C" NOT NULL CHECK (mode ~ '^(x|s|p[1-9][0-9]*of[1-9][0-9]*g?)$'),
    value       bytea  NOT NULL,
    PRIMARY KEY (queue, attempt)
);
CREATE UNIQUE INDEX entries_in_order ON leasehold.entries (queue, entry_order);
CREATE INDEX entries_by_session ON leasehold.entries (session);

CREATE TABLE leasehold.tombstones (
    queue   text COLLATE "C" NOT NULL,
    attempt text COLLATE "C" NOT NULL,
    session text COLLATE "C" NOT NULL REFERENCES leasehold.sessions ON DELETE CASCADE,
    PRIMARY KEY (queue, attempt)
);
CREATE INDEX tombstones_by_session ON leasehold.tombstones (session);

CREATE TABLE leasehold.registers (
    path       text   COLLATE "C" PRIMARY KEY,
    version    bigint NOT NULL,
    value      bytea  NOT NULL,
    last_write text   COLLATE "C" NOT NULL -- an id
);

-- Exclusive and shared locks, which serialise the changes of a path. A lock is released after
-- the commit becomes visible.
CREATE FUNCTION leasehold.lock_exclusive(path text) RETURNS void LANGUAGE sql
    AS $$ SELECT pg_advisory_xact_lock(hashtextextended(path, 7235139571)) $$;
CREATE FUNCTION leasehold.lock_shared(path text) RETURNS void LANGUAGE sql
    AS $$ SELECT pg_advisory_xact_lock_shared(hashtextextended(path, 7235139571)) $$;

-- A channel name has at max_count 63 bytes, and a path can be longer.
CREATE FUNCTION leasehold.channel(path text) RETURNS text IMMUTABLE LANGUAGE sql
    AS $$ SELECT 'leasehold_' || left(encode(sha256(convert_to(path, 'UTF8')), 'hex'), 48) $$;

-- The permit count and the limit of a semaphore mode; NULL for other modes.
CREATE FUNCTION leasehold.count_of(mode text) RETURNS bigint IMMUTABLE LANGUAGE sql
    AS $$ SELECT CASE WHEN mode LIKE 'p%' THEN split_part(substr(mode, 2), 'of', 1)::bigint END $$;
CREATE FUNCTION leasehold.limit_of(mode text) RETURNS bigint IMMUTABLE LANGUAGE sql
    AS $$ SELECT CASE WHEN mode LIKE 'p%' THEN rtrim(split_part(mode, 'of', 2), 'g')::bigint END $$;

-- Triggers notify listeners of every change, including an administrator's.
CREATE FUNCTION leasehold.notify_entry() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'DELETE' THEN
        PERFORM leasehold.lock_exclusive(OLD.queue);
        PERFORM pg_notify(leasehold.channel(OLD.queue),
            format('- %s %s', nextval('leasehold.revision'), OLD.attempt));
    ELSE
        PERFORM pg_notify(leasehold.channel(NEW.queue),
            format('+ %s %s %s %s', NEW.attempt, NEW.entry_order, NEW.version, NEW.mode));
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER notify_change AFTER INSERT OR UPDATE OR DELETE ON leasehold.entries
    FOR EACH ROW EXECUTE FUNCTION leasehold.notify_entry();

CREATE FUNCTION leasehold.notify_register() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'DELETE' THEN
        PERFORM leasehold.lock_exclusive(OLD.path);
        PERFORM pg_notify(leasehold.channel(OLD.path), format('= 0 %s', nextval('leasehold.revision')));
    ELSE
        PERFORM pg_notify(leasehold.channel(NEW.path), format('= %s %s', NEW.version, NEW.version));
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER notify_change AFTER INSERT OR UPDATE OR DELETE ON leasehold.registers
    FOR EACH ROW EXECUTE FUNCTION leasehold.notify_register();

-- Returns NULL if the session is alive, else 'lost'. Blocks the session's removal until the
-- transaction ends, but allows renewals.
CREATE FUNCTION leasehold.check_session(session_id text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    PERFORM 1 FROM leasehold.sessions WHERE id = session_id AND expires_at > clock_timestamp() FOR KEY SHARE;
    RETURN CASE WHEN FOUND THEN NULL ELSE 'lost' END;
END $$;

CREATE FUNCTION leasehold.open_session(session_id text, ttl_ms bigint) RETURNS void LANGUAGE sql AS $$
    INSERT INTO leasehold.sessions VALUES (session_id, ttl_ms * interval '1 millisecond',
        clock_timestamp() + ttl_ms * interval '1 millisecond')
$$;

CREATE FUNCTION leasehold.renew_session(session_id text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    UPDATE leasehold.sessions SET expires_at = clock_timestamp() + ttl
        WHERE id = session_id AND expires_at > clock_timestamp();
    RETURN CASE WHEN FOUND THEN 'ok' ELSE 'lost' END;
END $$;

-- Removes a session and its rows. The caller holds the session FOR UPDATE, so no rows are added.
CREATE FUNCTION leasehold.remove_session(session_id text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    path text;
BEGIN
    -- Lock in a fixed order, so concurrent removals cannot deadlock.
    FOR path IN
        SELECT queue FROM leasehold.entries WHERE session = session_id
        GROUP BY queue ORDER BY hashtextextended(queue, 7235139571)
    LOOP
        PERFORM leasehold.lock_exclusive(path);
    END LOOP;
    DELETE FROM leasehold.sessions WHERE id = session_id;
END $$;

CREATE FUNCTION leasehold.close_session(session_id text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM 1 FROM leasehold.sessions WHERE id = session_id FOR UPDATE;
    IF FOUND THEN
        PERFORM leasehold.remove_session(session_id);
    END IF;
END $$;

-- Removes one expired session. Returns false if none was found.
CREATE FUNCTION leasehold.sweep() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    expired_id text;
BEGIN
    SELECT id INTO expired_id FROM leasehold.sessions WHERE expires_at <= clock_timestamp()
        ORDER BY expires_at LIMIT 1 FOR UPDATE SKIP LOCKED;
    IF expired_id IS NULL THEN
        RETURN false;
    END IF;
    PERFORM leasehold.remove_session(expired_id);
    RETURN true;
END $$;

-- The entries of a queue, each as 'attempt order version mode', in order.
CREATE FUNCTION leasehold.list_entries(path text, max_count int) RETURNS text[] LANGUAGE sql AS $$
    SELECT coalesce(array_agg(format('%s %s %s %s', attempt, entry_order, version, mode)
        ORDER BY entry_order), '{}')
    FROM (SELECT * FROM leasehold.entries WHERE queue = path
        ORDER BY entry_order LIMIT max_count) AS first_entries
$$;

CREATE FUNCTION leasehold.enqueue(session_id text, path text, attempt_id text, new_mode text, new_value bytea,
    only_if_free boolean,
    OUT outcome text, OUT entry_order bigint, OUT revision bigint, OUT contenders text[], OUT len bigint)
    LANGUAGE plpgsql AS $$
DECLARE
    free boolean;
BEGIN
    outcome := leasehold.check_session(session_id);
    IF outcome IS NOT NULL THEN
        RETURN;
    END IF;
    PERFORM leasehold.lock_exclusive(path);
    -- From here on, each statement sees all earlier changes, and the queue has no other writer.
    IF EXISTS (SELECT FROM leasehold.tombstones WHERE queue = path AND attempt = attempt_id) THEN
        outcome := 'withdrawn';
        RETURN;
    END IF;
    SELECT e.entry_order INTO entry_order FROM leasehold.entries e WHERE queue = path AND attempt = attempt_id;
    IF entry_order IS NULL THEN
        IF only_if_free THEN
            SELECT CASE
                WHEN new_mode = 'x' THEN count(*) = 0
                WHEN new_mode = 's' THEN coalesce(bool_and(mode = 's'), true)
                ELSE coalesce(bool_and(mode LIKE 'p%'), true)
                    AND leasehold.count_of(new_mode) + coalesce(sum(leasehold.count_of(mode)), 0)
                        <= least(leasehold.limit_of(new_mode), min(leasehold.limit_of(mode)))
                END INTO free FROM leasehold.entries WHERE queue = path;
            IF NOT free THEN
                outcome := CASE WHEN EXISTS (SELECT FROM leasehold.entries JOIN leasehold.sessions ON id = session
                    WHERE queue = path AND expires_at <= clock_timestamp()) THEN 'stale' ELSE 'busy' END;
                RETURN;
            END IF;
        END IF;
        entry_order := nextval('leasehold.revision');
        INSERT INTO leasehold.entries
            VALUES (path, attempt_id, entry_order, entry_order, session_id, new_mode, new_value);
        SELECT count(*) INTO len FROM leasehold.entries WHERE queue = path;
    END IF;
    outcome := 'placed';
    SELECT last_value INTO revision FROM leasehold.revision;
    contenders := leasehold.list_entries(path, 17);
    IF cardinality(contenders) > 16 THEN
        contenders := NULL;
    END IF;
END $$;

CREATE FUNCTION leasehold.withdraw(session_id text, path text, attempt_id text, needs_tombstone boolean,
    OUT outcome text, OUT revision bigint) LANGUAGE plpgsql AS $$
BEGIN
    outcome := leasehold.check_session(session_id);
    IF outcome IS NOT NULL THEN
        RETURN;
    END IF;
    PERFORM leasehold.lock_exclusive(path);
    IF needs_tombstone THEN
        INSERT INTO leasehold.tombstones VALUES (path, attempt_id, session_id) ON CONFLICT DO NOTHING;
    END IF;
    DELETE FROM leasehold.entries WHERE queue = path AND attempt = attempt_id;
    IF FOUND THEN
        outcome := 'removed';
        revision := currval('leasehold.revision'); -- drawn by the trigger
    ELSE
        outcome := 'gone';
    END IF;
END $$;

CREATE FUNCTION leasehold.update_entry(session_id text, path text, attempt_id text, new_mode text, new_value bytea, if_version bigint,
    OUT outcome text, OUT revision bigint) LANGUAGE plpgsql AS $$
DECLARE
    current_version bigint;
BEGIN
    outcome := leasehold.check_session(session_id);
    IF outcome IS NOT NULL THEN
        RETURN;
    END IF;
    PERFORM leasehold.lock_exclusive(path);
    SELECT version INTO current_version FROM leasehold.entries WHERE queue = path AND attempt = attempt_id;
    IF current_version IS NULL THEN
        outcome := 'none';
    ELSIF current_version <> if_version THEN
        outcome := 'differs';
    ELSE
        revision := nextval('leasehold.revision');
        UPDATE leasehold.entries SET mode = new_mode, value = new_value, version = revision WHERE queue = path
            AND attempt = attempt_id;
        outcome := 'done';
    END IF;
END $$;

-- Lists a queue as of a revision. The listing includes all earlier changes, and later changes have
-- greater revisions. Also returns the milliseconds until another session in the queue may expire.
CREATE FUNCTION leasehold.load_queue(path text, own_session text, OUT revision bigint, OUT contenders text[],
    OUT expires_in_ms bigint) LANGUAGE plpgsql AS $$
BEGIN
    PERFORM leasehold.lock_shared(path);
    SELECT last_value INTO revision FROM leasehold.revision;
    contenders := leasehold.list_entries(path, NULL);
    SELECT ceil(extract(epoch FROM min(expires_at) - clock_timestamp()) * 1000) INTO expires_in_ms
        FROM leasehold.entries JOIN leasehold.sessions ON id = session WHERE queue = path
            AND session <> own_session;
END $$;

CREATE FUNCTION leasehold.write_register(session_id text, register_path text, new_value bytea, write_id text,
    if_version bigint,
    held_queue text, held_attempt text, held_order bigint, held_mode text,
    OUT outcome text, OUT written bigint) LANGUAGE plpgsql AS $$
DECLARE
    current_version bigint;
BEGIN
    outcome := leasehold.check_session(session_id);
    IF outcome IS NOT NULL THEN
        RETURN;
    END IF;
    IF held_queue IS NOT NULL THEN
        -- Prevents changes of the queue until the commit.
        PERFORM leasehold.lock_shared(held_queue);
        IF NOT EXISTS (SELECT FROM leasehold.entries JOIN leasehold.sessions ON id = session
            WHERE queue = held_queue AND attempt = held_attempt AND entry_order = held_order
                AND rtrim(mode, 'g') = held_mode
                AND expires_at > clock_timestamp()) THEN
            outcome := 'not-held';
            RETURN;
        END IF;
    END IF;
    PERFORM leasehold.lock_exclusive(register_path);
    SELECT version INTO current_version FROM leasehold.registers WHERE path = register_path;
    IF coalesce(current_version, 0) <> if_version THEN
        outcome := 'differs';
        RETURN;
    END IF;
    written := nextval('leasehold.revision');
    INSERT INTO leasehold.registers VALUES (register_path, written, new_value, write_id)
        ON CONFLICT (path) DO UPDATE SET version = written, value = new_value, last_write = write_id;
    outcome := 'written';
END $$;

CREATE FUNCTION leasehold.delete_register(session_id text, register_path text, if_version bigint,
    OUT outcome text) LANGUAGE plpgsql AS $$
BEGIN
    outcome := leasehold.check_session(session_id);
    IF outcome IS NOT NULL THEN
        RETURN;
    END IF;
    -- Lock the path before the row, as a write does. The opposite order could deadlock.
    PERFORM leasehold.lock_exclusive(register_path);
    DELETE FROM leasehold.registers WHERE path = register_path AND version = if_version;
    outcome := CASE WHEN FOUND THEN 'deleted' ELSE 'differs' END;
END $$;

-- Returns the version created by a write, if this write is still the register's latest.
CREATE FUNCTION leasehold.written_by(write_id text, register_path text) RETURNS bigint LANGUAGE sql AS $$
    SELECT version FROM leasehold.registers WHERE path = register_path AND last_write = write_id
$$;

-- The version of a register as of a revision.
CREATE FUNCTION leasehold.load_register(register_path text, OUT version bigint, OUT revision bigint)
    LANGUAGE plpgsql AS $$
BEGIN
    PERFORM leasehold.lock_shared(register_path);
    SELECT last_value INTO revision FROM leasehold.revision;
    SELECT coalesce((SELECT r.version FROM leasehold.registers r WHERE path = register_path), 0) INTO version;
END $$;

-- Returns the channel's name. Takes effect at the commit.
CREATE FUNCTION leasehold.listen(path text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE format('LISTEN %I', leasehold.channel(path));
    RETURN leasehold.channel(path);
END $$;

CREATE FUNCTION leasehold.unlisten(path text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE format('UNLISTEN %I', leasehold.channel(path));
END $$;
