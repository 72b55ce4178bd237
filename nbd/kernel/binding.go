// This file records what a device is bound to, for a Keep in another process. The kernel has room
// only for the URI, whose name may come to mean another volume.

package kernel

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// recordDir has a file for each device, unless Config.RecordDir names another directory.
const recordDir = "/run/cairn"

// record is the binding of the device with this URI and owner. Another program may have attached the
// device since it was written.
type record struct {
	URI     string      `json:"uri"`
	Owner   string      `json:"owner"` // the ID of the process that has attached it
	Binding ids.Binding `json:"binding"`
}

func recordPath(dir string, index int) string {
	return filepath.Join(dir, fmt.Sprintf("nbd%d.json", index))
}

// recordOf returns a device's record without a binding.
func recordOf(uri string, index int) record {
	owner, _ := os.ReadFile(sys(index, "pid")) // missing if the device is detached
	return record{URI: uri, Owner: string(owner)}
}

// load adds the binding that a file has for the same device, if any.
func (r *record) load(path string) {
	var saved record
	if b, err := os.ReadFile(path); err == nil && json.Unmarshal(b, &saved) == nil && saved.URI == r.URI && saved.Owner == r.Owner {
		r.Binding = saved.Binding
	}
}

func (r *record) save(path string) error {
	b, err := json.Marshal(r)
	if err == nil {
		err = os.MkdirAll(filepath.Dir(path), 0o755)
	}
	if err != nil {
		return err
	}
	return linux.Replace(path, b)
}

// bind records a device's new binding.
func (r *record) bind(cfg Config, now ids.Binding) error {
	r.Binding = now
	if err := r.save(recordPath(cfg.RecordDir, cfg.Index)); err != nil {
		return fmt.Errorf("cannot record which volume %s has, so a restart could connect it to another: make %s writable: %w", path(cfg.Index), cfg.RecordDir, err)
	}
	return nil
}

// CheckBound returns status.Held if a device's URI has come to mean other data than the device has.
// It knows only the devices with the default Config.RecordDir.
func CheckBound(ctx context.Context, d Device) error {
	r := recordOf(d.URI, d.Index)
	if r.load(recordPath(recordDir, d.Index)); !r.Binding.Known() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, dialWait)
	defer cancel()
	if x, err := client.Info(ctx, d.URI, nil); err == nil && r.Binding.Check(x.Name, x.Binding) != nil { // Keep reports other errors
		return status.Errorf(status.Held, "%s still has what %s was before it was replaced, rolled back or recovered: detach that device first", d.Path, x.Name)
	}
	return nil
}
