// This file manages the service's directory: its lock, and the state that the next process takes over.

package device

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// savedState survives a restart of the service, as devices.json in its directory.
type savedState struct {
	Client  string            `json:"client"`         // this machine's client id
	Boot    string            `json:"boot"`           // the boot in which the id was created; "" if an older version created it
	Devices map[string]string `json:"devices"`        // attached volumes, with the path of their block device, if any
	IDs     map[string]uint64 `json:"ids,omitempty"`  // of the attached volumes, unless an older version attached them
	Node    string            `json:"node,omitempty"` // Config.Node of the last service
	Zone    string            `json:"zone,omitempty"` // the zone that Kubernetes gives this machine

	Bindings map[string]ids.Binding `json:"bindings,omitempty"` // of the attached volumes, unless an older version attached them
	Clients  *nbdserver.Bindings    `json:"clients,omitempty"`  // of the programs that have opened them
}

func stateFile(dir string) string { return filepath.Join(dir, "devices.json") }

// loadState returns the state that a service has saved since the machine booted, or an empty one.
func loadState(dir string) (savedState, error) {
	var saved savedState
	b, err := os.ReadFile(stateFile(dir))
	if err == nil {
		err = json.Unmarshal(b, &saved)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return saved, status.Errorf(status.Corrupt, "cannot read %s: detach the volumes that it lists on the cluster, and remove it (%w)", stateFile(dir), err)
	}
	boot, err := linux.BootID()
	if saved.Client == "" || saved.Boot != "" && saved.Boot != boot { // a cloned machine has the same file
		saved = savedState{}
	}
	if saved.Boot = boot; saved.Devices == nil {
		saved.Devices = map[string]string{}
	}
	if saved.IDs == nil {
		saved.IDs = map[string]uint64{}
	}
	if saved.Bindings == nil {
		saved.Bindings = map[string]ids.Binding{}
	}
	saved.Clients = cmp.Or(saved.Clients, &nbdserver.Bindings{})
	return saved, err
}

// MayBeAttached reports whether the service in dir has saved an attachment with this volume or device
// name, or its state is unreadable.
func MayBeAttached(dir, name string) bool {
	saved, err := loadState(dir)
	for volume, path := range saved.Devices {
		if id := saved.IDs[volume]; refersTo(name, volume, id, path) || id == 0 && strings.HasPrefix(name, "id:") {
			return true
		}
	}
	return err != nil
}

// usableBy reports whether a user may continue the saved attachments.
func (s savedState) usableBy(user string) bool {
	id, _, owned := strings.Cut(s.Client, "/")
	return len(s.Devices) == 0 || !owned || s.Client == access.OwnedClient(id, user)
}

// adopt makes the state that of a service. The client id stays while volumes are attached for it.
func (s *savedState) adopt(cfg Config) error {
	if len(s.Devices) > 0 && s.Node != "" && cfg.Node == "" {
		return status.Errorf(status.Held, "the device service of Kubernetes node %s has volumes attached in %s: use that service, or choose another directory with --service", s.Node, cfg.Dir)
	}
	owner := cfg.Meta.KeyName()
	id, _, _ := strings.Cut(s.Client, "/")
	if s.Client == "" || len(s.Devices) == 0 && (s.Client != access.OwnedClient(id, owner) || s.Node != cfg.Node) {
		id, err := newClientID(cfg.Who, cfg.Dir)
		if err != nil {
			return err
		}
		if cfg.Node != "" {
			id = newNodeClientID(cfg.Node)
		}
		s.Client = access.OwnedClient(id, owner)
	}
	s.Node = cfg.Node
	return nil
}

// save persists the state. s.mu must be held.
func (s *Service) save() error {
	if s.ctx.Err() != nil { // the file may belong to the next service
		return status.Errorf(status.Shutdown, "the device service is stopping")
	}
	b, err := json.MarshalIndent(s.saved, "", "  ")
	if err == nil {
		err = linux.Replace(stateFile(s.cfg.Dir), append(b, '\n'))
	}
	if err != nil {
		return fmt.Errorf("cannot record the attached volumes: %w", err)
	}
	return nil
}

// saveClients persists a change of savedState.Clients.
func (s *Service) saveClients() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsaved = s.save()
	if s.note(noteUnsaved, "", s.unsaved); s.unsaved != nil && s.ctx.Err() == nil {
		s.cfg.Log.Warn("new programs are refused until their bindings can be saved", "err", s.unsaved)
	}
}

func (s *Service) clientsSaved(bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.unsaved
}

func makeDir(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("cannot create the device service's directory: %w", err)
	}
	return nil
}

// lockDir reserves a directory for this process. It returns status.Held if another one has it.
func lockDir(dir string) (*os.File, error) { return linux.LockFile(filepath.Join(dir, "service.lock")) }

// running reports whether a service listens in a directory.
func running(ctx context.Context, dir string) bool {
	c, err := (&net.Dialer{}).DialContext(ctx, "unix", ControlSocket(dir))
	if err == nil {
		_ = c.Close() // nothing was written
	}
	return err == nil
}

// awaitDir is like lockDir, but waits for a service that is stopping.
func awaitDir(ctx context.Context, dir string) (*os.File, error) {
	if err := makeDir(dir); err != nil {
		return nil, err
	}
	for end := time.Now().Add(2 * closeWait); !running(ctx, dir) && time.Now().Before(end); {
		if lock, err := lockDir(dir); status.Of(err) != status.Held {
			return lock, err
		}
		if err := linux.Sleep(ctx, redialEvery); err != nil {
			return nil, err
		}
	}
	return nil, status.Errorf(status.Exists, "another device service, such as cairn-device.service or a Kubernetes pod, is running in %s: use that one, or choose another directory with --service", dir)
}
