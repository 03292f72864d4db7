-- Runs a fenced transaction from a script. The lock can be on any service. Because the script
-- creates a table, your role needs CREATE on its schema.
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
-- This trigger rejects writes made outside a fenced transaction. You would normally create it in a
-- migration. OR REPLACE needs PostgreSQL 14.
CREATE OR REPLACE TRIGGER fenced BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON invoices
    FOR EACH STATEMENT EXECUTE FUNCTION leasehold.require_fence(:'name');
INSERT INTO invoices SELECT coalesce(max(number), 0) + 1 FROM invoices;
COMMIT;
