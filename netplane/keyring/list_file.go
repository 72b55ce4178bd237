// This file adopts a newer trust list, and saves it. The list applies even if it cannot be saved: a
// machine with a full disk must still reject revoked keys, and accept new ones.

package keyring

import (
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// saveWait is how long Learn waits for the disk.
const saveWait = time.Second

// listSaver is the state of a Ring's listFile.
type listSaver struct {
	wanted  atomic.Pointer[pb.Trust] // the newest list to save; nil: none yet
	saved   atomic.Uint64            // ≤ wanted.Number
	writing sync.Mutex               // guards the file, and writes to saved
}

// Update installs a newer trust list and closes the connections of the keys that it revokes or gives
// another role. t may be nil. An error means that the list in use is not saved; each call tries again.
func (r *Ring) Update(t *pb.Trust) error {
	defer r.install(t) // last, because other processes read the file
	if !r.mustSave(t) {
		return nil
	}
	r.file.writing.Lock()
	defer r.file.writing.Unlock()
	return r.save()
}

// Learn is Update for a caller that must go on if the disk fails or hangs.
func (r *Ring) Learn(t *pb.Trust) {
	defer r.install(t)
	if !r.mustSave(t) || !r.file.writing.TryLock() {
		return
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer r.file.writing.Unlock()
		_ = r.save() // the next call tries again, and Update reports a lasting failure
	}()
	select {
	case <-done:
	case <-time.After(saveWait):
	}
}

// mustSave notes a newer list, and reports whether the file is out of date.
func (r *Ring) mustSave(t *pb.Trust) bool {
	if r == nil || r.dir == "" || r.shared {
		return false
	}
	f := &r.file
	for old := f.wanted.Load(); t.GetNumber() > max(r.Number(), old.GetNumber()); old = f.wanted.Load() {
		f.wanted.CompareAndSwap(old, t)
	}
	return f.wanted.Load().GetNumber() > f.saved.Load()
}

// save brings the file up to date. The caller must hold r.file.writing.
func (r *Ring) save() error {
	f := &r.file
	for t := f.wanted.Load(); t.Number > f.saved.Load(); t = f.wanted.Load() {
		b, err := protojson.MarshalOptions{Multiline: true}.Marshal(t)
		if err == nil {
			err = linux.Replace(filepath.Join(r.dir, listFile), b)
		}
		if err != nil {
			return fmt.Errorf("cannot save the trust list: %w", err)
		}
		f.saved.Store(t.Number)
	}
	return nil
}
