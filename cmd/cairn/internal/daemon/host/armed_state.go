package host

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"sync"

	"github.com/cairnstore/cairn/internal/linux"
)

// armedVolumes holds this host's armed attachments and persists them in a file. An incoming VM
// already has its disks open, and reconnects to them if the host daemon restarts.
type armedVolumes struct {
	mu   sync.Mutex // guards the map and the file
	file string
	all  map[string]armedVolume
}

type armedVolume struct {
	Holder    string `json:"holder"` // the host that held the volume when it was armed
	SizeBytes uint64 `json:"sizeBytes"`
}

// record persists an armed attachment, or removes it if is is nil.
func (a *armedVolumes) record(volume string, is *armedVolume) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if is != nil {
		a.all[volume] = *is
	} else {
		delete(a.all, volume)
	}
	b, err := json.Marshal(a.all)
	if err == nil {
		err = linux.Replace(a.file, b)
	}
	if err != nil {
		return fmt.Errorf("cannot record the armed volumes of this host: %w", err)
	}
	return nil
}

// restoreArmed restores the armed attachments of the previous process.
func (h *Host) restoreArmed() {
	a := &h.armed
	a.file, a.all = filepath.Join(h.cfg.Dir, "armed.json"), map[string]armedVolume{}
	b, err := os.ReadFile(a.file)
	if errors.Is(err, os.ErrNotExist) {
		return
	}
	if err == nil {
		err = json.Unmarshal(b, &a.all)
	}
	if err != nil || a.all == nil {
		h.log.Error("cannot restore armed attachments; arm them again with `cairn volume attach --armed`", "err", err)
		a.all = map[string]armedVolume{}
	}
	for name, is := range maps.Clone(a.all) { // an attachment may end, and change the map, immediately
		h.serveArmed(name, is)
	}
}
