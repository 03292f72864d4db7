-- A fenced transaction in a script. The lock may be on any service. The role creates a table, and
-- so needs CREATE on its schema.
--
--     leasehold schema --fence-only --grant ROLE | psql "$OWNER_URL"
--     leasehold run invoices -- psql "$DATABASE_URL" -f examples/psql.sql

\set ON_ERROR_STOP on
\set name `printenv LEASEHOLD_NAME`
\set token `printenv LEASEHOLD_TOKEN`

CALL leasehold.claim(:'name', :'token');

BEGIN;
SELECT leasehold.fence(:'name', :'token');
CREATE TABLE IF NOT EXISTS invoices (number int);
-- Without the trigger, a write outside the fence's transaction would pass. A migration is the usual
-- place for it. OR REPLACE needs PostgreSQL 14.
CREATE OR REPLACE TRIGGER fenced BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON invoices
    FOR EACH STATEMENT EXECUTE FUNCTION leasehold.require_fence(:'name');
INSERT INTO invoices SELECT coalesce(max(number), 0) + 1 FROM invoices;
COMMIT;
