package badgercheck

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/options"
	"github.com/dgraph-io/badger/v4/table"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func smallOptions(t *testing.T) badger.Options {
	return badger.DefaultOptions(filepath.Join(t.TempDir(), "db")).WithLogger(nil).WithMemTableSize(1 << 20).
		WithValueThreshold(1 << 10).WithValueLogFileSize(1 << 20).WithBlockCacheSize(1 << 20).WithBlockSize(256)
}

// createTable creates a database with one table of several blocks, and returns the table's path.
func createTable(t *testing.T, opt badger.Options) string {
	t.Helper()
	db, err := badger.Open(opt)
	must(t, err)
	err = db.Update(func(tx *badger.Txn) (err error) {
		for i := range 12 {
			err = errors.Join(err, tx.Set(fmt.Appendf(nil, "key-%d", i), []byte("value")))
		}
		return err
	})
	must(t, errors.Join(err, db.Close()))
	return table.NewFilename(1, opt.Dir)
}

// Whichever byte of a table is damaged, either Tables reports it or Badger opens the table.
func TestBadgerOpensWhatPasses(t *testing.T) {
	for name, opt := range map[string]badger.Options{
		"verified at open": smallOptions(t).WithChecksumVerificationMode(options.OnTableRead),
		"verified on read": smallOptions(t).WithChecksumVerificationMode(options.OnBlockRead).WithCompression(options.None),
	} {
		t.Run(name, func(t *testing.T) {
			path := createTable(t, opt)
			intact, err := os.ReadFile(path)
			must(t, errors.Join(err, Tables(opt)))
			refused := 0
			for at := range intact {
				damaged := slices.Clone(intact)
				damaged[at] ^= 1 << (at % 8)
				must(t, os.WriteFile(path, damaged, 0o600))
				if Tables(opt) != nil {
					refused++
					continue
				}
				db, err := badger.Open(opt.WithReadOnly(true))
				must(t, err)
				if n := len(db.Tables()); n != 1 {
					t.Fatalf("byte %d: Badger opened %d tables, want 1", at, n)
				}
				must(t, db.Close())
			}
			if refused == 0 {
				t.Fatal("no damage was reported")
			}
		})
	}
}

// A crash can leave a partly written table that the manifest does not list. Badger deletes it.
func TestOnlyListedTablesCount(t *testing.T) {
	opt := smallOptions(t)
	must(t, Tables(opt))
	listed := createTable(t, opt)
	must(t, os.WriteFile(table.NewFilename(2, opt.Dir), make([]byte, 100), 0o600))
	must(t, Tables(opt))
	must(t, os.Remove(listed))
	if err := Tables(opt); !errors.Is(err, os.ErrNotExist) {
		t.Fatalf("with a listed table missing: %v", err)
	}
}
