// This file returns the unused space of raft.db to the file system. bbolt reuses free pages, but
// never shrinks its file.

package server

import (
	"errors"
	"os"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/cairnstore/cairn/internal/linux"
)

// rewrite replaces the file with a new one that has the same entries and vote. Writes wait
// meanwhile, so the log must be short. A crash leaves either file, and both are complete.
func (f *logFile) rewrite() error {
	tmp := f.name + ".new"
	closeUnused := func() error { return nil }
	err := f.writing(func() error {
		if err := os.RemoveAll(tmp); err != nil {
			return err
		}
		if err := f.copyTo(tmp); err != nil {
			return err
		}
		bolt, file, err := openBolt(tmp)
		if err != nil {
			return err
		}
		closeUnused = func() error { return errors.Join(file.Close(), bolt.Close()) }
		if err := os.Rename(tmp, f.name); err != nil {
			return err
		}
		f.noteSync(linux.SyncName(f.name)) // if it failed, a reboot could bring the old file back
		f.swap.Lock()
		defer f.swap.Unlock()
		f.bolt, f.file, bolt, file = bolt, file, f.bolt, f.file
		return nil
	})
	return errors.Join(err, closeUnused(), os.RemoveAll(tmp)) // freeing a large file takes too long for the lock
}

// copyTo writes the entries and the vote, with their checksums, to a new file and syncs it.
func (f *logFile) copyTo(name string) (err error) {
	to, err := raftboltdb.New(raftboltdb.Options{Path: name, NoSync: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, to.Close()) }()
	return catchCorruption("the metadata log", func() error {
		if err := errors.Join(copyEntries(to, f.bolt), copyVote(to, f.bolt)); err != nil {
			return err
		}
		return to.Sync()
	})
}

// copyEntries fails if an entry is missing or corrupt.
func copyEntries(to, from raft.LogStore) error {
	first, err := from.FirstIndex()
	if err != nil || first == 0 {
		return err
	}
	last, err := from.LastIndex()
	if err != nil {
		return err
	}
	var entries []*raft.Log
	for i := first; i <= last; i++ {
		l := &raft.Log{}
		if err := (&checksummedLog{LogStore: from}).GetLog(i, l); err != nil {
			return err
		}
		entries = append(entries, l)
	}
	return (&checksummedLog{LogStore: to}).StoreLogs(entries)
}

func copyVote(to, from raft.StableStore) error {
	for _, key := range voteKeys {
		val, err := checksummedVote{from}.Get([]byte(key))
		if err == nil {
			err = checksummedVote{to}.Set([]byte(key), val)
		}
		if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
			return err
		}
	}
	return nil
}
