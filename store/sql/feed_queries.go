package sqlstore

// This file contains the queries that read the log of changes. Dialect says what
// each returns, and the folder triggers has the tables.

// With SQLite, changes commit in the order of their ids. So a place in the log
// is the latest id.
const (
	// The version of the schema changes if the triggers are added anew, and if a
	// backup replaces the database.
	sqliteFindTriggers = `
		SELECT iif(count(*) = 7, (SELECT schema_version FROM pragma_schema_version), 0)
		FROM sqlite_master WHERE name IN (
			?1 || 'changes', ?1 || 'tag_weights', ?1 || 'log_change', ?1 || 'log_change_body',
			?1 || 'log_insert', ?1 || 'log_delete', ?1 || 'log_update')`

	sqliteFindPlace = "SELECT coalesce(max(id), 0) FROM {changes}"

	sqliteSelectLog = `
		SELECT tag, enabled FROM {changes} WHERE id > $1 AND id <= $2
		UNION ALL
		-- If the row of the earlier place is gone, later rows may be gone too.
		SELECT 0, 0 WHERE NOT EXISTS (SELECT 1 FROM {changes} WHERE id = $1)`
)

// With PostgreSQL, transaction 7 can commit after transaction 8. So a place in
// the log is not a number but a snapshot, which says which transactions had
// ended. The snapshot "7:10:7,9" has three parts:
//
//	xmin  7     all transactions before this one had ended
//	xmax  10    none from this one on had ended
//	xip   7, 9  those in between that were still running
//
// See "Transaction ID and Snapshot Information Functions" in the manual.
const (
	// A trigger gets a new oid if it is added anew. The states O and A mean that
	// it is enabled.
	postgresFindTriggers = `
		SELECT CASE WHEN count(*) = 3 THEN max(oid::bigint) ELSE 0 END
		FROM pg_catalog.pg_trigger
		WHERE tgrelid = to_regclass($1::text || 'registrations')
			AND tgfoid = to_regproc($1::text || 'log_change')
			AND tgenabled IN ('O', 'A')
			AND has_table_privilege(to_regclass($1::text || 'visible_changes'), 'SELECT')`

	postgresFindPlace = "SELECT txid_current_snapshot()::text"

	earlierSnapshot = "$1::text::txid_snapshot"
	laterSnapshot   = "$2::text::txid_snapshot"
	earlierXmin     = "txid_snapshot_xmin(" + earlierSnapshot + ")"
	earlierXmax     = "txid_snapshot_xmax(" + earlierSnapshot + ")"
	earlierXip      = "ARRAY(SELECT txid_snapshot_xip(" + earlierSnapshot + "))"
	laterXmax       = "txid_snapshot_xmax(" + laterSnapshot + ")"

	postgresSelectLog = `
		-- These transactions had ended at the later place, but not at the earlier one.
		SELECT tag, enabled FROM {visible_changes}
		WHERE txid_visible_in_snapshot(txid, ` + laterSnapshot + `)
			AND (txid BETWEEN ` + earlierXmax + ` AND ` + laterXmax + `
				OR txid = ANY (` + earlierXip + `))
		UNION ALL
		-- If the log begins after the earlier place, unread rows may have been trimmed.
		SELECT 0, 0 WHERE (SELECT min(txid) FROM {visible_changes})
			BETWEEN ` + earlierXmin + ` + 1 AND ` + laterXmax + `
		UNION ALL
		-- If the numbers have gone back, a standby or a backup has replaced the server.
		SELECT 0, 0 WHERE ` + laterXmax + ` < ` + earlierXmax
)
