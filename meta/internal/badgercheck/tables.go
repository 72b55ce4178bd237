// Package badgercheck finds damaged tables in a Badger database before it is opened.
//
// Badger opens its tables on goroutines of its own, where some damage causes a panic that no caller
// can recover from. Until that panic has ended the process, the open appears to have succeeded
// without the table. A caller may then record a successful start, and crash again at the next one.
package badgercheck

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/table"
	"github.com/dgraph-io/ristretto/v2/z"
)

// Tables opens each table in the manifest as Badger would with opt, and returns the first error or
// panic as an error. It changes nothing, and accepts a database that does not exist yet. The database
// must be closed and unencrypted.
func Tables(opt badger.Options) error {
	if opt.InMemory {
		return nil
	}
	file, err := os.Open(filepath.Join(opt.Dir, badger.ManifestFilename))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	manifest, _, err := badger.ReplayManifestFile(file, opt.ExternalMagicVersion, opt)
	if err := errors.Join(err, file.Close()); err != nil {
		return fmt.Errorf("read %s: %w", file.Name(), err)
	}
	for id, entry := range manifest.Tables {
		path := table.NewFilename(id, opt.Dir)
		err := openTable(path, table.Options{BlockSize: opt.BlockSize, ChkMode: opt.ChecksumVerificationMode, Compression: entry.Compression})
		if err != nil {
			return fmt.Errorf("check %s: %w", path, err)
		}
	}
	return nil
}

func openTable(path string, opt table.Options) (err error) {
	mapped, err := z.OpenMmapFile(path, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // an unreadable sector causes SIGBUS
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("the table is damaged: %.200s", fmt.Sprint(r))
		}
		// OpenTable closes the file after some errors only. Unmapping it twice could remove another
		// mapping that has been given the same address.
		if _, statErr := mapped.Fd.Stat(); !errors.Is(statErr, os.ErrClosed) {
			err = errors.Join(err, z.Munmap(mapped.Data), mapped.Fd.Close())
		}
	}()
	_, err = table.OpenTable(mapped, opt)
	return err
}
