package main

import (
	"context"
	"database/sql"
	"os"
	"strings"
)

// This file lets a restore keep the devices that have enabled push since the
// backup, because some apps do that only once.
//
// Limit: A device that enables push between the saving of the undo file and the
// transaction of the restore is not kept.

// copyNewer copies the newer registrations from the database live to the
// database main, which has the backup.
//
// A backup does not say when it was made, so its latest time stands for that,
// unless $1 is later. An empty backup has no such time, and gets nothing.
//
// The restore may be meant to undo an import, so the registrations of imports
// that the backup lacks are left out. The Store's imports.go describes their
// records.
//
// If the backup has the device too, it gets the newer request, which can have
// another secret. It counts as healthy, because the restore may be meant to undo
// false errors. If the request has another encryption key, the backup's row
// stays, because that key may be lost.
const copyNewer = `
WITH imports (first, last) AS MATERIALIZED (
	SELECT CAST(state AS INTEGER), CAST(substr(state, instr(state, x'20')) AS INTEGER)
	FROM live.{prefix}kept
	WHERE owner GLOB ' imported *' AND owner NOT IN (SELECT owner FROM main.{prefix}kept)
)
INSERT INTO main.{prefix}registrations AS saved
SELECT * FROM live.{prefix}registrations
WHERE enabled > (SELECT max(max(enabled, succeeded, disabled, $1)) FROM main.{prefix}registrations)
	AND NOT EXISTS (SELECT 1 FROM imports WHERE enabled BETWEEN first AND last)
ON CONFLICT DO UPDATE SET
	(options, wishes, client, enabled) =
		(excluded.options, excluded.wishes, excluded.client, excluded.enabled),
	(errors, refusals, failing, disabled, cause) = (0, 0, 0, 0, '')
WHERE saved.key_id = excluded.key_id`

// addNewer adds the newer registrations in the file live to the copy of a
// backup, and returns their number. since is the earliest time at which the
// backup can have been made, as Unix time in nanoseconds.
func (c *cli) addNewer(ctx context.Context, backup *sql.DB, live string, since int64) (int, error) {
	conn, err := backup.Conn(ctx)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	if _, err := conn.ExecContext(ctx, "ATTACH $1 AS live", live); err != nil {
		return 0, err
	}
	res, err := conn.ExecContext(ctx, strings.ReplaceAll(copyNewer, "{prefix}", c.prefix), since)
	if err != nil {
		return 0, err
	}
	n, err := res.RowsAffected()
	if err != nil {
		return 0, err
	}
	_, err = conn.ExecContext(ctx, "DETACH live")
	return int(n), err
}

// madeSince returns the argument since of addNewer for a file.
//
// The restore that a file undoes can have brought devices that are newer than
// all those in the file. They must go, so the file's own time counts.
func madeSince(file string) int64 {
	info, err := os.Stat(file)
	if err != nil || !undoesRestore(file) {
		return 0
	}
	return info.ModTime().UnixNano()
}
