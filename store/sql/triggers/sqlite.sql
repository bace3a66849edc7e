-- The log of changes has a row for each of the latest changes of a
-- registration. Its columns are the fields of push.FeedEntry.
CREATE TABLE IF NOT EXISTS {prefix}changes (
	id      INTEGER PRIMARY KEY,
	tag     INTEGER NOT NULL, -- stands for the account; 0 stands for all
	enabled INTEGER NOT NULL  -- the new time of the enable, or 0
) STRICT;
INSERT INTO {prefix}changes (tag, enabled) VALUES (0, 0);

-- SQLite has no procedures, so this empty view serves as one. An INSERT into it
-- logs a change, and trims the log.
CREATE VIEW IF NOT EXISTS {prefix}log_change (account, enabled) AS SELECT '', 0 WHERE 0;
CREATE TRIGGER IF NOT EXISTS {prefix}log_change_body
INSTEAD OF INSERT ON {prefix}log_change BEGIN
	INSERT INTO {prefix}changes (enabled, tag) VALUES (NEW.enabled, (
		-- The tag is a hash of the account's characters, as in push.FeedTag.
		WITH RECURSIVE step (hash, rest) AS (
			SELECT 0, NEW.account
			UNION ALL
			SELECT (hash * 1000003 + unicode(rest)) % 16777213, substr(rest, 2)
			FROM step WHERE rest <> '')
		SELECT hash + 1 FROM step WHERE rest = ''));
	DELETE FROM {prefix}changes WHERE id = last_insert_rowid() - 20000;
END;

CREATE TRIGGER IF NOT EXISTS {prefix}log_insert AFTER INSERT ON {prefix}registrations BEGIN
	INSERT INTO {prefix}log_change VALUES (NEW.account, NEW.enabled);
END;

CREATE TRIGGER IF NOT EXISTS {prefix}log_delete AFTER DELETE ON {prefix}registrations BEGIN
	INSERT INTO {prefix}log_change VALUES (OLD.account, 0);
END;

-- Counters and times change often, and do not decide who is notified.
CREATE TRIGGER IF NOT EXISTS {prefix}log_update AFTER UPDATE ON {prefix}registrations
WHEN (OLD.account, OLD.service, OLD.node, OLD.options, OLD.wishes, OLD.client, OLD.disabled)
IS NOT (NEW.account, NEW.service, NEW.node, NEW.options, NEW.wishes, NEW.client, NEW.disabled)
BEGIN
	INSERT INTO {prefix}log_change VALUES (NEW.account, iif(NEW.enabled = OLD.enabled, 0, NEW.enabled));
	INSERT INTO {prefix}log_change SELECT OLD.account, 0 WHERE OLD.account <> NEW.account;
END;
