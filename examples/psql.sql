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
INSERT INTO invoices SELECT coalesce(max(number), 0) + 1 FROM invoices;
COMMIT;
