-- Paths are binary so that they compare byte by byte, and have room for the longest `KeyPath`.
-- Times are in microseconds since the Unix epoch.

-- A single row with the revision of the latest change. Every writer locks it first.
CREATE TABLE IF NOT EXISTS lh_sequence (
    id       INT PRIMARY KEY CHECK (id = 1),
    revision BIGINT NOT NULL
) ENGINE = InnoDB;

CREATE TABLE IF NOT EXISTS lh_sessions (
    id         BINARY(32) PRIMARY KEY,
    expires_at BIGINT NOT NULL
) ENGINE = InnoDB;

-- The holders and waiters of all queues. An entry is deleted along with its session (`Session` 1).
CREATE TABLE IF NOT EXISTS lh_entries (
    path         VARBINARY(1600) NOT NULL,
    attempt      BINARY(32) NOT NULL,
    session      BINARY(32) NOT NULL,
    entry_order  BIGINT NOT NULL,
    version      BIGINT NOT NULL,
    mode         VARBINARY(32) NOT NULL,
    -- These two repeat the numbers in `mode`, so that SQL can tell whether a semaphore is full.
    permits      BIGINT NOT NULL,
    permit_limit BIGINT NOT NULL,
    value        MEDIUMBLOB NOT NULL,
    PRIMARY KEY (path, attempt),
    FOREIGN KEY (session) REFERENCES lh_sessions (id) ON DELETE CASCADE
) ENGINE = InnoDB;

-- Attempts that were withdrawn while their enqueue might still have been in flight (`Queue` 5).
CREATE TABLE IF NOT EXISTS lh_tombstones (
    path    VARBINARY(1600) NOT NULL,
    attempt BINARY(32) NOT NULL,
    session BINARY(32) NOT NULL,
    PRIMARY KEY (path, attempt, session),
    FOREIGN KEY (session) REFERENCES lh_sessions (id) ON DELETE CASCADE
) ENGINE = InnoDB;

CREATE TABLE IF NOT EXISTS lh_registers (
    path    VARBINARY(1600) PRIMARY KEY,
    version BIGINT NOT NULL,
    value   MEDIUMBLOB NOT NULL
) ENGINE = InnoDB;

INSERT IGNORE INTO lh_sequence (id, revision) VALUES (1, 0);
