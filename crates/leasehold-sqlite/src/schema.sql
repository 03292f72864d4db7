-- The source of all orders and versions. SQLite has a single writer, so the numbers become visible
-- in order.
CREATE TABLE sequence (revision INTEGER NOT NULL CHECK (revision BETWEEN 0 AND 1 << 62));
INSERT INTO sequence VALUES (0);

-- Times are milliseconds, and `expires_at` counts from the boot.
CREATE TABLE sessions (
    id TEXT PRIMARY KEY, ttl INTEGER NOT NULL, expires_at INTEGER NOT NULL, lock_file TEXT NOT NULL
) WITHOUT ROWID;

CREATE TABLE entries (
    entry_order INTEGER PRIMARY KEY, queue TEXT NOT NULL, attempt TEXT NOT NULL,
    session TEXT NOT NULL, version INTEGER NOT NULL, mode TEXT NOT NULL, value BLOB NOT NULL
);
CREATE INDEX entries_by_queue ON entries (queue);
CREATE INDEX entries_by_attempt ON entries (attempt, queue);

CREATE TABLE tombstones (
    queue TEXT, attempt TEXT, session TEXT NOT NULL, PRIMARY KEY (queue, attempt)
) WITHOUT ROWID;

CREATE TABLE registers (path TEXT PRIMARY KEY, version INTEGER NOT NULL, value BLOB NOT NULL);

-- `changed_at` is the revision of the last change that the session must see. Without `is_whole`,
-- these are the changes of its own entries and their predecessors.
CREATE TABLE watches (
    path TEXT, is_whole INTEGER, session TEXT, changed_at INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (path, is_whole, session)
) WITHOUT ROWID;
CREATE INDEX watches_by_change ON watches (changed_at);

-- A procedure: inserting into this view draws the next revision, and marks the watches. Triggers
-- call the procedure, so a manual DELETE has the same effects as a request.
CREATE VIEW changes AS SELECT NULL AS path, NULL AS session, NULL AS entry_order;
CREATE TRIGGER changed INSTEAD OF INSERT ON changes BEGIN
    UPDATE sequence SET revision = revision + 1;
    INSERT INTO marks VALUES (NEW.path, NEW.session, NEW.entry_order);
END;

-- The UPDATE sets up temporary tables even without a match, so a path without watches skips it.
CREATE VIEW marks AS SELECT * FROM changes;
CREATE TRIGGER marked INSTEAD OF INSERT ON marks
WHEN EXISTS (SELECT 1 FROM watches WHERE path = NEW.path) BEGIN
    UPDATE watches SET changed_at = (SELECT revision FROM sequence)
    WHERE path = NEW.path AND (is_whole OR session = NEW.session OR session = (
        SELECT session FROM entries WHERE queue = NEW.path AND entry_order > NEW.entry_order
        ORDER BY entry_order LIMIT 1));
END;

CREATE TRIGGER entry_created AFTER INSERT ON entries
    BEGIN INSERT INTO changes VALUES (NEW.queue, NEW.session, NEW.entry_order); END;
CREATE TRIGGER entry_updated AFTER UPDATE ON entries
    BEGIN INSERT INTO changes VALUES (NEW.queue, NEW.session, NEW.entry_order); END;
CREATE TRIGGER entry_removed AFTER DELETE ON entries
    BEGIN INSERT INTO changes VALUES (OLD.queue, OLD.session, OLD.entry_order); END;
CREATE TRIGGER register_written AFTER INSERT ON registers
    BEGIN INSERT INTO changes VALUES (NEW.path, NULL, NULL); END;
CREATE TRIGGER register_deleted AFTER DELETE ON registers
    BEGIN INSERT INTO changes VALUES (OLD.path, NULL, NULL); END;

CREATE TRIGGER session_ended AFTER DELETE ON sessions BEGIN
    DELETE FROM watches WHERE session = OLD.id;
    DELETE FROM tombstones WHERE session = OLD.id;
    DELETE FROM entries WHERE session = OLD.id;
END;
