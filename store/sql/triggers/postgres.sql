-- Create everything in the schema of the registrations, and let the functions
-- look only there. Do not wait for a lock, because servers would wait behind it.
SELECT set_config('search_path', relnamespace::regnamespace || ', pg_temp', true)
FROM pg_catalog.pg_class WHERE oid = '{prefix}registrations'::regclass;
SET LOCAL lock_timeout = '100ms';

-- The log of changes has a row for each of the latest changes of a
-- registration. tag and enabled are the fields of push.FeedEntry.
CREATE TABLE IF NOT EXISTS {prefix}changes (
	txid    BIGINT NOT NULL, -- the transaction
	tag     INT    NOT NULL, -- stands for the account; 0 stands for all
	enabled BIGINT NOT NULL  -- the new time of the enable, or 0
);
INSERT INTO {prefix}changes (txid, tag, enabled) VALUES (0, 0, 0); -- nothing is trimmed yet
CREATE INDEX IF NOT EXISTS {prefix}changes_txid ON {prefix}changes (txid);
ALTER TABLE {prefix}changes REPLICA IDENTITY FULL; -- in case it is published
GRANT SELECT ON {prefix}changes TO PUBLIC;

-- The tag is a hash of the account's characters, as in push.FeedTag.
CREATE OR REPLACE FUNCTION {prefix}tag(account TEXT) RETURNS INT LANGUAGE plpgsql AS $$
DECLARE
	hash BIGINT = 0;
BEGIN
	IF getdatabaseencoding() <> 'UTF8' AND account !~ '^[ -~]*$' THEN
		RETURN 0; -- the characters have other numbers here
	END IF;
	FOR i IN 1 .. length(account) LOOP
		hash = (hash * 1000003 + ascii(substr(account, i, 1))) % 16777213;
	END LOOP;
	RETURN hash + 1;
END $$;

-- This function runs with its owner's rights, so servers need none for the log.
DROP FUNCTION IF EXISTS {prefix}log_change CASCADE;
CREATE FUNCTION {prefix}log_change() RETURNS trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
	-- The setting counts the changes that this transaction has logged.
	logged INT = coalesce(nullif(current_setting('{prefix}.logged', true), ''), '0');
	tag INT;
	enabled BIGINT = 0;
BEGIN
	IF logged > 10000 OR to_regclass('{prefix}changes') IS NULL THEN
		RETURN NULL;
	END IF;
	PERFORM set_config('{prefix}.logged', (logged + 1)::text, true);

	IF logged = 10000 OR TG_OP = 'TRUNCATE' OR OLD.account <> NEW.account THEN
		tag = 0; -- all accounts may have changed
	ELSE
		tag = {prefix}tag(coalesce(NEW.account, OLD.account));
	END IF;
	IF TG_OP = 'INSERT' OR NEW.enabled <> OLD.enabled THEN
		enabled = NEW.enabled;
	END IF;
	INSERT INTO {prefix}changes VALUES (txid_current(), tag, enabled);

	-- Now and then, trim the log to 20,000 rows of finished transactions.
	IF random() < 0.001 THEN
		DELETE FROM {prefix}changes WHERE txid < (
			SELECT txid FROM {prefix}changes
			WHERE txid < txid_snapshot_xmin(txid_current_snapshot())
			ORDER BY txid DESC OFFSET 20000 LIMIT 1);
	END IF;
	RETURN NULL;
END $$;
REVOKE ALL ON FUNCTION {prefix}log_change FROM PUBLIC;

CREATE TRIGGER {prefix}log_row AFTER INSERT OR DELETE ON {prefix}registrations
FOR EACH ROW EXECUTE FUNCTION {prefix}log_change();

CREATE TRIGGER {prefix}log_truncate AFTER TRUNCATE ON {prefix}registrations
EXECUTE FUNCTION {prefix}log_change();

-- Counters and times change often, and do not decide who is notified.
CREATE TRIGGER {prefix}log_update AFTER UPDATE ON {prefix}registrations FOR EACH ROW
WHEN ((OLD.account, OLD.service, OLD.node, OLD.options, OLD.wishes, OLD.client, OLD.disabled)
	IS DISTINCT FROM
	(NEW.account, NEW.service, NEW.node, NEW.options, NEW.wishes, NEW.client, NEW.disabled))
EXECUTE FUNCTION {prefix}log_change();
