CREATE SCHEMA leasehold;

-- A single row with the layout's version. A client rejects an unknown version.
CREATE TABLE leasehold.layout (version int NOT NULL);
INSERT INTO leasehold.layout VALUES (3);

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
    queue   text   COLLATE "C" NOT NULL,
    attempt text   COLLATE "C" NOT NULL CHECK (attempt ~ '^[0-9a-f]{32}$'),
    place   bigint NOT NULL,                       -- the order
    version bigint NOT NULL,
    session text   COLLATE "C" NOT NULL REFERENCES leasehold.sessions ON DELETE CASCADE,
    mode    text   COLLATE "C" NOT NULL CHECK (mode ~ '^(x|s|p[1-9][0-9]*of[1-9][0-9]*g?)$'),
    value   bytea  NOT NULL,
    PRIMARY KEY (queue, attempt)
);
CREATE UNIQUE INDEX entries_in_order ON leasehold.entries (queue, place);
CREATE INDEX entries_by_session ON leasehold.entries (session);

CREATE TABLE leasehold.tombstones (
    queue   text COLLATE "C" NOT NULL,
    attempt text COLLATE "C" NOT NULL,
    session text COLLATE "C" NOT NULL REFERENCES leasehold.sessions ON DELETE CASCADE,
    PRIMARY KEY (queue, attempt)
);
CREATE INDEX tombstones_by_session ON leasehold.tombstones (session);

CREATE TABLE leasehold.registers (
    path    text   COLLATE "C" PRIMARY KEY,
    version bigint NOT NULL,
    value   bytea  NOT NULL,
    op      text   COLLATE "C" NOT NULL            -- the id of the last write
);

-- Exclusive (alone) and shared (aside) locks, which serialise the changes of a path. A lock is
-- released after the commit becomes visible.
CREATE FUNCTION leasehold.alone(path text) RETURNS void LANGUAGE sql
    AS $$ SELECT pg_advisory_xact_lock(hashtextextended(path, 7235139571)) $$;
CREATE FUNCTION leasehold.aside(path text) RETURNS void LANGUAGE sql
    AS $$ SELECT pg_advisory_xact_lock_shared(hashtextextended(path, 7235139571)) $$;

-- A channel name has at most 63 bytes, and a path can be longer.
CREATE FUNCTION leasehold.channel(path text) RETURNS text IMMUTABLE LANGUAGE sql
    AS $$ SELECT 'leasehold_' || left(encode(sha256(convert_to(path, 'UTF8')), 'hex'), 48) $$;

-- The permit count and the limit of a semaphore mode; NULL for other modes.
CREATE FUNCTION leasehold.count_of(mode text) RETURNS bigint IMMUTABLE LANGUAGE sql
    AS $$ SELECT CASE WHEN mode LIKE 'p%' THEN split_part(substr(mode, 2), 'of', 1)::bigint END $$;
CREATE FUNCTION leasehold.limit_of(mode text) RETURNS bigint IMMUTABLE LANGUAGE sql
    AS $$ SELECT CASE WHEN mode LIKE 'p%' THEN rtrim(split_part(mode, 'of', 2), 'g')::bigint END $$;

-- Triggers notify listeners of every change, including an administrator's.
CREATE FUNCTION leasehold.tell_entry() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'DELETE' THEN
        PERFORM leasehold.alone(OLD.queue);
        PERFORM pg_notify(leasehold.channel(OLD.queue), format('- %s %s', nextval('leasehold.revision'), OLD.attempt));
    ELSE
        PERFORM pg_notify(leasehold.channel(NEW.queue),
            format('+ %s %s %s %s', NEW.attempt, NEW.place, NEW.version, NEW.mode));
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER tell AFTER INSERT OR UPDATE OR DELETE ON leasehold.entries
    FOR EACH ROW EXECUTE FUNCTION leasehold.tell_entry();

CREATE FUNCTION leasehold.tell_register() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'DELETE' THEN
        PERFORM leasehold.alone(OLD.path);
        PERFORM pg_notify(leasehold.channel(OLD.path), format('= 0 %s', nextval('leasehold.revision')));
    ELSE
        PERFORM pg_notify(leasehold.channel(NEW.path), format('= %s %s', NEW.version, NEW.version));
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER tell AFTER INSERT OR UPDATE OR DELETE ON leasehold.registers
    FOR EACH ROW EXECUTE FUNCTION leasehold.tell_register();

-- Returns NULL if the session is alive, else 'lost'. Blocks the session's removal until the
-- transaction ends, but allows renewals.
CREATE FUNCTION leasehold.over(sid text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    PERFORM 1 FROM leasehold.sessions WHERE id = sid AND expires_at > clock_timestamp() FOR KEY SHARE;
    RETURN CASE WHEN FOUND THEN NULL ELSE 'lost' END;
END $$;

CREATE FUNCTION leasehold.open(sid text, ttl_ms bigint) RETURNS void LANGUAGE sql AS $$
    INSERT INTO leasehold.sessions VALUES (sid, ttl_ms * interval '1 millisecond',
        clock_timestamp() + ttl_ms * interval '1 millisecond')
$$;

CREATE FUNCTION leasehold.renew(sid text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    UPDATE leasehold.sessions SET expires_at = clock_timestamp() + ttl
        WHERE id = sid AND expires_at > clock_timestamp();
    RETURN CASE WHEN FOUND THEN 'ok' ELSE 'lost' END;
END $$;

-- Removes a session and its rows. The caller holds the session FOR UPDATE, so no rows are added.
CREATE FUNCTION leasehold.bury(sid text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    path text;
BEGIN
    -- Lock in a fixed order, so concurrent removals cannot deadlock.
    FOR path IN
        SELECT queue FROM leasehold.entries WHERE session = sid
        GROUP BY queue ORDER BY hashtextextended(queue, 7235139571)
    LOOP
        PERFORM leasehold.alone(path);
    END LOOP;
    DELETE FROM leasehold.sessions WHERE id = sid;
END $$;

CREATE FUNCTION leasehold.close(sid text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM 1 FROM leasehold.sessions WHERE id = sid FOR UPDATE;
    IF FOUND THEN
        PERFORM leasehold.bury(sid);
    END IF;
END $$;

-- Removes one expired session. Returns false if none was found.
CREATE FUNCTION leasehold.sweep() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    dead text;
BEGIN
    SELECT id INTO dead FROM leasehold.sessions WHERE expires_at <= clock_timestamp()
        ORDER BY expires_at LIMIT 1 FOR UPDATE SKIP LOCKED;
    IF dead IS NULL THEN
        RETURN false;
    END IF;
    PERFORM leasehold.bury(dead);
    RETURN true;
END $$;

-- The entries of a queue, each as 'attempt place version mode', in order.
CREATE FUNCTION leasehold.rows(path text, most int) RETURNS text[] LANGUAGE sql AS $$
    SELECT coalesce(array_agg(format('%s %s %s %s', attempt, place, version, mode) ORDER BY place), '{}')
    FROM (SELECT * FROM leasehold.entries WHERE queue = path ORDER BY place LIMIT most) AS first_ones
$$;

CREATE FUNCTION leasehold.enqueue(sid text, path text, who text, what text, content bytea, only_if_free boolean,
    OUT outcome text, OUT place bigint, OUT revision bigint, OUT contenders text[], OUT len bigint) LANGUAGE plpgsql AS $$
DECLARE
    free boolean;
BEGIN
    outcome := leasehold.over(sid);
    IF outcome IS NOT NULL THEN
        RETURN;
    END IF;
    PERFORM leasehold.alone(path);
    -- From here on, each statement sees all earlier changes, and the queue has no other writer.
    IF EXISTS (SELECT FROM leasehold.tombstones WHERE queue = path AND attempt = who) THEN
        outcome := 'withdrawn';
        RETURN;
    END IF;
    SELECT e.place INTO place FROM leasehold.entries e WHERE queue = path AND attempt = who;
    IF place IS NULL THEN
        IF only_if_free THEN
            SELECT CASE
                WHEN what = 'x' THEN count(*) = 0
                WHEN what = 's' THEN coalesce(bool_and(mode = 's'), true)
                ELSE coalesce(bool_and(mode LIKE 'p%'), true)
                    AND leasehold.count_of(what) + coalesce(sum(leasehold.count_of(mode)), 0)
                        <= least(leasehold.limit_of(what), min(leasehold.limit_of(mode)))
                END INTO free FROM leasehold.entries WHERE queue = path;
            IF NOT free THEN
                outcome := CASE WHEN EXISTS (SELECT FROM leasehold.entries JOIN leasehold.sessions ON id = session
                    WHERE queue = path AND expires_at <= clock_timestamp()) THEN 'stale' ELSE 'busy' END;
                RETURN;
            END IF;
        END IF;
        place := nextval('leasehold.revision');
        INSERT INTO leasehold.entries VALUES (path, who, place, place, sid, what, content);
        SELECT count(*) INTO len FROM leasehold.entries WHERE queue = path;
    END IF;
    outcome := 'placed';
    SELECT last_value INTO revision FROM leasehold.revision;
    contenders := leasehold.rows(path, 17);
    IF cardinality(contenders) > 16 THEN
        contenders := NULL;
    END IF;
END $$;

CREATE FUNCTION leasehold.withdraw(sid text, path text, who text, ambiguous boolean,
    OUT outcome text, OUT revision bigint) LANGUAGE plpgsql AS $$
BEGIN
    outcome := leasehold.over(sid);
    IF outcome IS NOT NULL THEN
        RETURN;
    END IF;
    PERFORM leasehold.alone(path);
    IF ambiguous THEN
        INSERT INTO leasehold.tombstones VALUES (path, who, sid) ON CONFLICT DO NOTHING;
    END IF;
    DELETE FROM leasehold.entries WHERE queue = path AND attempt = who;
    IF FOUND THEN
        outcome := 'removed';
        revision := currval('leasehold.revision'); -- drawn by the trigger
    ELSE
        outcome := 'gone';
    END IF;
END $$;

CREATE FUNCTION leasehold.publish(sid text, path text, who text, what text, content bytea, if_version bigint,
    OUT outcome text, OUT revision bigint) LANGUAGE plpgsql AS $$
DECLARE
    there bigint;
BEGIN
    outcome := leasehold.over(sid);
    IF outcome IS NOT NULL THEN
        RETURN;
    END IF;
    PERFORM leasehold.alone(path);
    SELECT version INTO there FROM leasehold.entries WHERE queue = path AND attempt = who;
    IF there IS NULL THEN
        outcome := 'none';
    ELSIF there <> if_version THEN
        outcome := 'differs';
    ELSE
        revision := nextval('leasehold.revision');
        UPDATE leasehold.entries SET mode = what, value = content, version = revision WHERE queue = path AND attempt = who;
        outcome := 'done';
    END IF;
END $$;

-- Lists a queue as of a revision. The listing includes all earlier changes, and later changes have
-- greater revisions. Also returns the milliseconds until another session in the queue may expire.
CREATE FUNCTION leasehold.load(path text, own text, OUT revision bigint, OUT contenders text[], OUT expires_in_ms bigint) LANGUAGE plpgsql AS $$
BEGIN
    PERFORM leasehold.aside(path);
    SELECT last_value INTO revision FROM leasehold.revision;
    contenders := leasehold.rows(path, NULL);
    SELECT ceil(extract(epoch FROM min(expires_at) - clock_timestamp()) * 1000) INTO expires_in_ms
        FROM leasehold.entries JOIN leasehold.sessions ON id = session WHERE queue = path AND session <> own;
END $$;

CREATE FUNCTION leasehold.write(sid text, where_to text, content bytea, this_op text, if_version bigint,
    held_in text, held_by text, held_place bigint, held_mode text,
    OUT outcome text, OUT written bigint) LANGUAGE plpgsql AS $$
DECLARE
    there bigint;
BEGIN
    outcome := leasehold.over(sid);
    IF outcome IS NOT NULL THEN
        RETURN;
    END IF;
    IF held_in IS NOT NULL THEN
        -- Prevents changes of the queue until the commit.
        PERFORM leasehold.aside(held_in);
        IF NOT EXISTS (SELECT FROM leasehold.entries JOIN leasehold.sessions ON id = session
            WHERE queue = held_in AND attempt = held_by AND place = held_place AND rtrim(mode, 'g') = held_mode
                AND expires_at > clock_timestamp()) THEN
            outcome := 'not-held';
            RETURN;
        END IF;
    END IF;
    PERFORM leasehold.alone(where_to);
    SELECT version INTO there FROM leasehold.registers WHERE path = where_to;
    IF coalesce(there, 0) <> if_version THEN
        outcome := 'differs';
        RETURN;
    END IF;
    written := nextval('leasehold.revision');
    INSERT INTO leasehold.registers VALUES (where_to, written, content, this_op)
        ON CONFLICT (path) DO UPDATE SET version = written, value = content, op = this_op;
    outcome := 'written';
END $$;

CREATE FUNCTION leasehold.remove(sid text, where_from text, if_version bigint, OUT outcome text) LANGUAGE plpgsql AS $$
BEGIN
    outcome := leasehold.over(sid);
    IF outcome IS NOT NULL THEN
        RETURN;
    END IF;
    -- Lock the path before the row, as a write does. The opposite order could deadlock.
    PERFORM leasehold.alone(where_from);
    DELETE FROM leasehold.registers WHERE path = where_from AND version = if_version;
    outcome := CASE WHEN FOUND THEN 'deleted' ELSE 'differs' END;
END $$;

-- Returns the version created by a write, if this write is still the register's latest.
CREATE FUNCTION leasehold.written_by(this_op text, where_to text) RETURNS bigint LANGUAGE sql AS $$
    SELECT version FROM leasehold.registers WHERE path = where_to AND op = this_op
$$;

-- The version of a register as of a revision.
CREATE FUNCTION leasehold.load_register(where_to text, OUT version bigint, OUT revision bigint) LANGUAGE plpgsql AS $$
BEGIN
    PERFORM leasehold.aside(where_to);
    SELECT last_value INTO revision FROM leasehold.revision;
    SELECT coalesce((SELECT r.version FROM leasehold.registers r WHERE path = where_to), 0) INTO version;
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
