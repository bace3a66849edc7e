package sqlstore_test

import (
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/sqlite"
)

func init() {
	// This role opens an SQLite file without the rights of root, and prints
	// whether that has worked.
	roles["ordinary-user"] = func() {
		if os.Getuid() == 0 {
			const nobody = 65534
			if err := syscall.Setuid(nobody); err != nil {
				log.Fatal(err)
			}
		}
		db, err := sqlite.Open(os.Getenv("PUSH_TEST_WHERE"))
		if err != nil {
			log.Fatal(err)
		}
		defer db.Close()
		_, err = sqlstore.Open(ctx, db, sqlstore.SQLite, nil)
		fmt.Println("error:", err)
	}
}

func TestSQLiteWithoutRightToWrite(t *testing.T) {
	for name, c := range map[string]struct {
		folder, file os.FileMode
		readOnly     string // the ending of a further file
		want         string
	}{
		"all rights":         {0o777, 0o666, "", `^error: <nil>\n$`},
		"a read-only file":   {0o777, 0o444, "", `WARN .* right to write .*\nerror: <nil>`},
		"a read-only folder": {0o555, 0o666, "", `error: .* right to write to the database's folder`},
		"a read-only log":    {0o777, 0o666, "-wal", `WARN .* may not write to .*push.db-wal;`},
		"a read-only index":  {0o777, 0o666, "-shm", `WARN .* may not write to .*push.db-shm;`},
	} {
		t.Run(name, func(t *testing.T) {
			folder, err := os.MkdirTemp("", "volume") // only its owner can enter t.TempDir
			require.NoError(t, err)
			defer os.RemoveAll(folder)
			d := newSQLite(t)
			d.where = filepath.Join(folder, "push.db")
			db := d.handle(t)
			_, err = d.tryOpen(db, nil)
			require.NoError(t, err)
			require.NoError(t, db.Close())
			require.NoError(t, os.Chmod(d.where, c.file))
			if c.readOnly != "" { // SQLite corrects the mode of an empty file
				require.NoError(t, os.WriteFile(d.where+c.readOnly, []byte{0}, 0o444))
			}
			require.NoError(t, os.Chmod(folder, c.folder))
			defer os.Chmod(folder, 0o700)

			self, err := os.Executable()
			require.NoError(t, err)
			process := exec.Command(self)
			process.Env = d.env("ordinary-user")
			out, err := process.CombinedOutput()
			require.NoError(t, err, "%s", out)
			assert.Regexp(t, c.want, string(out))
		})
	}
}
