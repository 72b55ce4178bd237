// This file records whose the logs in a machine's directory are. The directory has the VM's name, which
// a later VM may have too.

package machine

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

const ownerFile = "owner.json"

// Owner identifies a VM and its tenant.
type Owner struct {
	CreatedUnixNs int64  `json:"created_unix_ns"` // tells VMs of the same name apart
	Tenant        string `json:"tenant,omitempty"`
	TenantChanges uint32 `json:"tenant_changes,omitempty"`
}

// Dirs returns the names of the machines that have a directory in dir.
func Dirs(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, status.Errorf(status.IO, "VM directory: %w", err)
	}
	for _, e := range entries {
		if e.IsDir() && goodName().MatchString(e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// Claim gives a machine's directory to an owner, and reports whether it has discarded another's logs.
// It creates the directory only if create is set. It returns status.Exists while the machine of another
// VM runs there. Calls of Claim and RemoveDir for one machine must not overlap.
//
// Earlier releases recorded no owner. Each of their logs is from one run, so it is the owner's if it was
// last written after the VM was created.
func Claim(dir, name string, o Owner, create bool) (discarded bool, err error) {
	if !goodName().MatchString(name) {
		return false, status.Errorf(status.Invalid, "%q is not a valid VM name", name)
	}
	f := filesOf(dir, name)
	if _, err := os.Stat(f.dir); errors.Is(err, os.ErrNotExist) && !create {
		return false, nil
	}
	var was Owner
	text, err := os.ReadFile(filepath.Join(f.dir, ownerFile))
	unmarked := errors.Is(err, os.ErrNotExist)
	if err != nil && !unmarked {
		return false, status.Errorf(status.IO, "directory of VM %s: %w", name, err)
	}
	known := json.Unmarshal(text, &was) == nil
	if known && was == o {
		return false, nil
	}
	running, since, err := runningSince(dir, name)
	if err != nil {
		return false, err
	}
	// After a rollback, an earlier release may have started this VM without replacing the owner.
	itsOwn := was.CreatedUnixNs == o.CreatedUnixNs || was.CreatedUnixNs < o.CreatedUnixNs && since.UnixNano() > o.CreatedUnixNs
	if running && known && !itsOwn {
		return false, status.Errorf(status.Exists, "an earlier VM named %s still runs on this host, which is about to stop it: retry", name)
	}
	var keepFrom time.Time
	if unmarked && o.TenantChanges == 0 {
		keepFrom = time.Unix(0, o.CreatedUnixNs)
	}
	text, _ = json.Marshal(o) // an Owner is always encodable
	if err = errors.Join(os.MkdirAll(f.dir, 0o700), discardLogs(f, running, keepFrom)); err == nil {
		err = linux.Replace(filepath.Join(f.dir, ownerFile), text)
	}
	if err != nil {
		err = status.Errorf(status.IO, "directory of VM %s: %w", name, err)
	}
	return keepFrom.IsZero(), err
}

// runningSince reports whether a machine runs, and when it started.
func runningSince(dir, name string) (running bool, since time.Time, err error) {
	rec, err := loadRecord(dir, name)
	if errors.Is(err, status.NotFound) {
		return false, since, nil
	}
	if err != nil {
		return false, since, err
	}
	const tick = 10 * time.Millisecond // USER_HZ is 100 on every architecture
	pid, err := rec.livePID(filesOf(dir, name))
	return pid != 0, time.Now().Add(time.Duration(rec.Start)*tick - linux.SinceBoot()), err
}

// discardLogs removes a machine's logs, but empties those that a running QEMU has open. Unless keepFrom
// is zero, it spares those that were written since then, and the open ones.
func discardLogs(f files, running bool, keepFrom time.Time) (failed error) {
	for _, file := range []string{f.consoleLog, f.log, f.consoleLog + ".old", f.log + ".old"} {
		open := running && (file == f.consoleLog || file == f.log)
		st, err := os.Stat(file)
		switch {
		case err != nil, !keepFrom.IsZero() && (open || !st.ModTime().Before(keepFrom)):
		case open:
			err = os.Truncate(file, 0)
		default:
			err = os.Remove(file)
		}
		if !errors.Is(err, os.ErrNotExist) {
			failed = errors.Join(failed, err)
		}
	}
	return failed
}

// RemoveDir removes the directory of a VM that no longer exists. It returns status.Held while a machine
// runs there, or its exit has not been handled.
func RemoveDir(dir, name string) error {
	f := filesOf(dir, name)
	if _, err := os.Stat(f.record); !errors.Is(err, os.ErrNotExist) {
		return status.Errorf(status.Held, "VM %s still has a machine on this host", name)
	}
	// The logs go first: if they outlived the owner's file, they would look like those of an earlier release.
	err := discardLogs(f, false, time.Time{})
	if err == nil {
		err = os.RemoveAll(f.dir)
	}
	if err != nil {
		return status.Errorf(status.IO, "remove the directory of VM %s: %w", name, err)
	}
	return nil
}
