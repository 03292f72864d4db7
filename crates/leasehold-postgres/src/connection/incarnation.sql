-- Compares the server with the last incarnation that a client saw. `incarnation.rs` has the
-- argument. The reply says whether the timeline could be read, followed by the microseconds since
-- the last promotion.
--
-- The row is outside every namespace, because a namespace escapes `!`. Its path names the
-- incarnation, so it never conflicts with the row of a logical subscriber.
--
--     path   !server/START_TIME/DATABASE_OID/SEQUENCE_FILE/REGISTERS_FILE
--     value  timeline=00000002 synchronous=f advanced=t promoted_by=1800000000000000
--
-- Times are in microseconds since 1970. `promoted_by` is 0 if there was no promotion, and
-- `timeline` is empty if it is unknown. `synchronous` is part of the stored format but has no effect
-- here. We always store `f`, with which version 0.6 waits after a promotion too.

-- A standby gets this commit before any that depends on it, so there is no need to wait for one.
SET LOCAL synchronous_commit = local;

DO $incarnation$
DECLARE
    here text := concat_ws('/', '!server', (date_part('epoch', pg_postmaster_start_time()) * 1e6)::bigint,
        (SELECT datid FROM pg_stat_activity WHERE pid = pg_backend_pid()),
        pg_relation_filenode('leasehold.revision'), pg_relation_filenode('leasehold.registers'));
    can_advance boolean := has_sequence_privilege('leasehold.revision', 'UPDATE');
    has_lock boolean := false;
    timeline text; timeline_began_by timestamptz := clock_timestamp();
    row_count bigint; stored text; is_known boolean; is_advanced boolean; stored_timeline text;
    promoted_by bigint; updated text;
BEGIN
    BEGIN
        timeline := left(pg_walfile_name(pg_current_wal_lsn()), 8);
        -- A checkpoint on this timeline began after the promotion. Its time is rounded down.
        timeline_began_by := least(timeline_began_by, (SELECT checkpoint_time + interval '1 s'
            FROM pg_control_checkpoint() WHERE starts_with(redo_wal_file, timeline)));
    EXCEPTION WHEN OTHERS THEN
        -- The role may lack these functions, and so do services with shared storage.
    END;

    -- Reads the row without the lock, and again with the lock if it needs to change.
    LOOP
        -- A logical subscriber can have its publisher's row as well as its own.
        SELECT count(*) OVER (), encode(value, 'escape'), path = here INTO row_count, stored, is_known
            FROM leasehold.registers WHERE path > '!server/' AND path < '!server0'
            ORDER BY path = here DESC LIMIT 1;
        is_known := (is_known AND row_count = 1) IS TRUE;
        is_advanced := is_known AND stored LIKE '% advanced=t %';
        stored_timeline := substring(stored FROM '^timeline=([0-9A-F]{8}) ');

        IF timeline <> stored_timeline THEN
            promoted_by := date_part('epoch', timeline_began_by) * 1e6;
        ELSE
            promoted_by := coalesce(substring(stored FROM ' promoted_by=([0-9]{1,18})$')::bigint, 0);
        END IF;

        -- A role that can't read the timeline keeps what others need to recognise a promotion.
        updated := format('timeline=%s synchronous=f advanced=%s promoted_by=%s',
            coalesce(timeline, stored_timeline), is_advanced OR can_advance, promoted_by);
        EXIT WHEN has_lock OR (is_known AND updated = stored);

        PERFORM pg_advisory_xact_lock(7235139575);
        has_lock := true;
    END LOOP;

    -- Clients that don't run this check may draw numbers meanwhile, so `setval` could go backwards
    -- without a margin. No restore is fast enough to have forgotten a number within the margin.
    IF can_advance AND NOT is_advanced THEN
        PERFORM setval('leasehold.revision', micros)
            FROM leasehold.revision, CAST(date_part('epoch', clock_timestamp()) * 1e6 AS bigint) AS micros
            WHERE last_value < micros - 10000;
    END IF;

    IF NOT is_known OR updated <> stored THEN
        BEGIN
            DELETE FROM leasehold.registers WHERE path > '!server/' AND path < '!server0';
            INSERT INTO leasehold.registers VALUES (here, 0, convert_to(updated, 'UTF8'), '');
        EXCEPTION WHEN insufficient_resources OR insufficient_privilege OR lock_not_available THEN
            -- Holders must be able to reconnect and renew even if the disk is full.
        END;
    END IF;

    -- A DO block can't return a value.
    PERFORM set_config('leasehold.incarnation', concat_ws(' ', timeline IS NOT NULL,
        greatest(0, (date_part('epoch', clock_timestamp()) * 1e6)::bigint - promoted_by)), true);
END $incarnation$;

SELECT current_setting('leasehold.incarnation')
