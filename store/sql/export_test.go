package sqlstore

import (
	"context"
	"database/sql"
	"io/fs"
)

// Migrate exports migrate, for tests with their own migrations.
func Migrate(ctx context.Context, db *sql.DB, d *Dialect, prefix string, files fs.FS) error {
	_, err := migrate(ctx, db, d, prefix, files, false)
	return err
}

// Migrations exports migrations.
var Migrations = migrations

// Name returns the folder of the dialect's migrations.
func (d *Dialect) Name() string { return d.name }
