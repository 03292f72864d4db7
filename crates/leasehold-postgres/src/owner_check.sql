-- Fails if a superuser could run the code of a lesser role. Such code can hide in a function, an
-- overload, a view, a default, a domain or a trigger. A role that can become a superuser counts as
-- a superuser. A missing schema fails too, because its owner could rename it back at once.
DECLARE
    home oid := to_regnamespace('leasehold');
    superusers oid[] := ARRAY(SELECT oid FROM pg_roles WHERE rolsuper);
    lesser oid;
BEGIN
    IF EXISTS (SELECT FROM unnest(superusers) s WHERE pg_has_role(session_user, s, 'MEMBER')) THEN
        SELECT author INTO lesser FROM (
            SELECT nspowner FROM pg_namespace WHERE oid = home
            UNION ALL SELECT relowner FROM pg_class WHERE relnamespace = home
            UNION ALL SELECT proowner FROM pg_proc WHERE pronamespace = home
            UNION ALL SELECT typowner FROM pg_type WHERE typnamespace = home
            UNION ALL SELECT (SELECT proowner FROM pg_proc WHERE oid = tgfoid) FROM pg_trigger
                WHERE tgrelid IN (SELECT oid FROM pg_class WHERE relnamespace = home)
            UNION ALL SELECT grantee FROM pg_namespace, aclexplode(nspacl)
                WHERE oid = home AND privilege_type = 'CREATE'
            UNION ALL SELECT grantee FROM pg_class, aclexplode(relacl)
                WHERE relnamespace = home AND privilege_type IN ('TRIGGER', 'REFERENCES')
            -- Uses the catalog cache, so it also finds the owner of a schema newer than the snapshot.
            UNION ALL SELECT oid FROM pg_roles WHERE has_schema_privilege(oid, home, 'CREATE WITH GRANT OPTION')
        ) AS authors (author)
        WHERE author <> ALL (superusers)
            AND NOT EXISTS (SELECT FROM unnest(superusers) s WHERE pg_has_role(nullif(author, 0), s, 'MEMBER'))
        LIMIT 1;
        IF (home = to_regnamespace('leasehold')) IS NOT TRUE THEN
            RAISE invalid_schema_name USING MESSAGE = 'the schema leasehold does not exist';
        END IF;
    END IF;
    IF lesser IS NOT NULL THEN
        RAISE SQLSTATE 'LH005' USING MESSAGE = format(
            'a superuser must not use the schema leasehold, because %s can put code there; connect as %s',
            coalesce('the role ' || nullif(lesser, 0)::regrole, 'every role'),
            coalesce(nullif(lesser, 0)::regrole::text, 'an ordinary role'));
    END IF;
END;
