-- This is the query of Store.findTriggers. $1 is the prefix of the tables.
--
-- A row of the catalog gets a new xmin whenever it changes. So the sum shows
-- a fault that has begun and ended between two calls. The time of the start
-- shows that a standby or a backup may have replaced the server.
--
-- Triggers are sound only in the state A, because in the state O they do not
-- fire in the mode of a replica. Their log and their function must also have
-- the schema and the owner of the registrations.
SELECT 3 = count(*) FILTER (WHERE tgenabled = 'A' AND (relnamespace, relowner) = (
		SELECT relnamespace, relowner FROM pg_catalog.pg_class WHERE oid = tgrelid)),
	CASE WHEN count(*) < 3 THEN 0 ELSE
		sum(log.xmin::text::bigint + f.xmin::text::bigint + t.xmin::text::bigint
			+ (SELECT xmin::text::bigint FROM pg_catalog.pg_namespace
				WHERE oid = relnamespace))
		+ extract(epoch FROM pg_postmaster_start_time()) * 1e6 END::bigint
FROM pg_catalog.pg_trigger t, pg_catalog.pg_proc f, pg_catalog.pg_class log
WHERE tgrelid = to_regclass($1::text || 'registrations') AND tgenabled IN ('A', 'O')
	AND f.oid = tgfoid AND proname = ($1::text || 'log_change')::name
	AND relname = ($1::text || 'changes')::name
	-- The function finds the log, and may write and trim it.
	AND (pronamespace, proowner) = (relnamespace, relowner)
	AND proconfig[1] = 'search_path=' || pronamespace::regnamespace || ', pg_temp'
	AND has_schema_privilege(relowner, relnamespace, 'USAGE')
	AND has_table_privilege(relowner, log.oid, 'SELECT')
	AND has_table_privilege(relowner, log.oid, 'INSERT')
	AND has_table_privilege(relowner, log.oid, 'DELETE')
	AND NOT relforcerowsecurity
	AND 3 = (SELECT count(*) FROM pg_catalog.pg_attribute
		WHERE attrelid = log.oid AND attname IN ('txid', 'tag', 'enabled'))
	-- The view has that owner too, shows that very log, and is readable.
	AND relowner = (SELECT relowner FROM pg_catalog.pg_class
		WHERE oid = to_regclass($1::text || 'visible_changes'))
	AND log.oid = ANY (ARRAY(
		SELECT refobjid FROM pg_catalog.pg_depend
		WHERE classid = 'pg_catalog.pg_rewrite'::regclass AND objid = (
			SELECT oid FROM pg_catalog.pg_rewrite
			WHERE ev_class = to_regclass($1::text || 'visible_changes') AND rulename = '_RETURN')))
	AND has_table_privilege(to_regclass($1::text || 'visible_changes'), 'SELECT')
