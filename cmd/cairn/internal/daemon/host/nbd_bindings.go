// This file keeps the NBD clients' bindings for the host's next process. The gateway saves them on the system
// disk. A copy in memory serves local clients, which do not outlive a reboot, while that disk fails.

package host

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// lastingSaveWait is how long a new TCP client waits until it is recorded. Its handshake may take 10 s.
const lastingSaveWait = 8 * time.Second

// bindingsCopy is that copy. It exists only while there are bindings.
type bindingsCopy struct {
	path string
	of   json.Marshaler

	mu  sync.Mutex
	err error // of the last save
}

func (c *bindingsCopy) save() {
	c.mu.Lock()
	defer c.mu.Unlock()
	b, err := c.of.MarshalJSON()
	if string(b) == "[]" {
		if c.err = os.Remove(c.path); errors.Is(c.err, fs.ErrNotExist) {
			c.err = nil
		}
	} else if c.err = errors.Join(err, os.MkdirAll(filepath.Dir(c.path), 0o700)); c.err == nil {
		c.err = linux.Replace(c.path, b)
	}
}

// yield removes an outdated copy, which would overrule the system disk. It is called once that is current.
func (c *bindingsCopy) yield() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, err := os.Stat(c.path); c.err == nil || err != nil {
		return nil
	}
	return os.Remove(c.path)
}

// load reads the copy, unless it was last saved before a time.
func (c *bindingsCopy) load(into json.Unmarshaler, since time.Time) error {
	if st, err := os.Stat(c.path); err != nil || st.ModTime().Before(since) {
		return err
	}
	b, err := os.ReadFile(c.path)
	if err != nil {
		return err
	}
	return into.UnmarshalJSON(b)
}

func (c *bindingsCopy) current() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err == nil
}

func (h *Host) bindingsCopyPath() string {
	return filepath.Join(keyring.RunDir(), fmt.Sprintf("bindings-%.8x.json", sha256.Sum256([]byte(h.cfg.Dir))))
}

// keepBindings is called after the gateway has loaded its record, and before any client is served.
func (h *Host) keepBindings(ctx context.Context) error {
	inMemory := &bindingsCopy{path: h.bindingsCopyPath(), of: &h.bindings}
	copied := inMemory.load(&h.bindings, h.gw.BindingsDropped()) == nil
	if !copied && h.gw.RecordLost() {
		h.bindings.Lose()
	}
	inMemory.save()
	h.bindings.Hint = fmt.Sprintf(", or admit a new one with `cairn volume attach VOLUME --host %s --forget-clients`", h.cfg.Name)
	h.bindings.Changed = func() { inMemory.save(); h.gw.SaveBindings() }
	h.bindings.AwaitSaved = func(lasting bool) error {
		lasting = lasting && !h.mayRollBack() // the running guests of release 1.2.0 all count as new
		wait := time.Second
		if lasting {
			wait = lastingSaveWait
		}
		marking, cancel := context.WithTimeout(context.Background(), wait)
		defer cancel()
		switch err := h.gw.CheckSaved(wait); {
		case err == nil && lasting:
			return errors.Join(h.marks.await(marking), inMemory.yield())
		case err == nil:
			return inMemory.yield()
		case lasting || !inMemory.current():
			return err
		}
		return nil
	}
	return h.startMarks(ctx, copied && h.gw.RecordLost())
}
