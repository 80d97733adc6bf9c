-- Runs at each start, so a new password in the cluster takes effect at the next boot.
\set ON_ERROR_STOP on
\set password `cat "$CREDENTIALS_DIRECTORY/password"`
SELECT 'CREATE ROLE notes LOGIN' WHERE to_regrole('notes') IS NULL \gexec
CREATE TABLE IF NOT EXISTS notes (id bigint GENERATED ALWAYS AS IDENTITY, note text NOT NULL);
GRANT SELECT, INSERT ON notes TO notes;
ALTER ROLE notes PASSWORD :'password';
