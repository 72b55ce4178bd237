// This file runs the service in a pod on a Kubernetes node. Several processes may want the service's
// directory there: a pod, its successor in a rolling update, and a service of the machine itself. One
// of them serves, and the pods among the others stand by.

package device

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/status"
)

// NodeConfig configures RunNode.
type NodeConfig struct {
	Config           // with Node, and without Meta
	Login     string // read-only directory with the credential
	Connect   func(*userops.Login) *metaclient.Client
	Health    string        // address of the health endpoint; "" for none
	StopDelay time.Duration // how long attached volumes are served after the request to stop

	restartWait time.Duration // overrides the constant in tests
}

const (
	standbyEvery    = 100 * time.Millisecond
	credentialEvery = time.Second
	// restartWait is how long a pod leaves the directory to the machine's own service, which may only
	// be restarting.
	restartWait = 10 * time.Second
	// nodeDeadTimeout is how long a node's block devices wait for a service. A new pod may have to
	// pull its image, and kubelet delays a container that has crashed by up to five minutes.
	nodeDeadTimeout = time.Hour
)

// standbyFile has a shared lock from each pod that is ready to take over.
const standbyFile = "standby.lock"

type node struct {
	NodeConfig
	serving atomic.Pointer[Service] // nil while it stands by or switches credentials
}

// RunNode runs the service until ctx ends. It calls ready as soon as it serves or stands by.
func RunNode(ctx context.Context, cfg NodeConfig, ready func()) (err error) {
	n := &node{NodeConfig: cfg}
	if err := makeDir(cfg.Dir); err != nil {
		return err
	}
	c, err := readCredential(cfg.Login)
	if err == nil {
		err = c.check(cfg.Dir)
	}
	if err != nil {
		return err
	}
	stop, err := serveHealth(cfg.Health, n.health)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	ready = sync.OnceFunc(ready)
	lock, err := n.standBy(ctx, ready)
	if lock == nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	for ctx.Err() == nil && err == nil {
		err = n.serve(ctx, ready)
	}
	return err
}

// standBy returns the lock of the directory as soon as this process may serve, or nil when ctx ends.
func (n *node) standBy(ctx context.Context, ready func()) (lock *os.File, err error) {
	waiting, err := os.OpenFile(filepath.Join(n.Dir, standbyFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	defer func() { _ = waiting.Close() }() // nothing was written
	if err := linux.Lock(waiting, unix.LOCK_SH); err != nil {
		return nil, err
	}
	if n.restartWait == 0 {
		n.restartWait = restartWait
	}
	said := ""
	for foreign := (time.Time{}); ; { // when the machine's own service was last seen
		saved, err := loadState(n.Dir)
		if err != nil {
			return nil, err
		}
		why := "another device service is running on this machine"
		switch {
		case running(ctx, n.Dir):
			if saved.Node == "" {
				foreign = time.Now()
			}
		case time.Since(foreign) < n.restartWait:
		case saved.Node == "" && !n.mayAdopt(saved):
			why = fmt.Sprintf("volumes are attached for %s, whose service has stopped: start cairn-device.service and drain this node, then disable the service", saved.Client)
		default:
			if lock, err = lockDir(n.Dir); status.Of(err) != status.Held {
				return lock, err
			}
		}
		if why != said {
			n.Log.Info("standing by", "why", why)
			said = why
		}
		ready()
		if linux.Sleep(ctx, standbyEvery) != nil {
			return nil, nil
		}
	}
}

func (n *node) mayAdopt(saved savedState) bool {
	c, err := readCredential(n.Login)
	return err == nil && saved.usableBy(c.user)
}

// successor reports whether another pod is standing by.
func (n *node) successor() bool {
	f, err := linux.LockFile(filepath.Join(n.Dir, standbyFile))
	if err == nil {
		_ = f.Close() // nothing was written
	}
	return status.Of(err) == status.Held
}

func (n *node) loginCopy() string { return filepath.Join(n.Dir, "login") }

// newCredential returns the credential to switch to, or nil if the working copy is current.
func (n *node) newCredential() (*credential, error) {
	c, err := readCredential(n.Login)
	if err != nil || c.copiedTo(n.loginCopy()) {
		return nil, err
	}
	saved, err := loadState(n.Dir)
	if err != nil {
		return nil, err
	}
	if !saved.usableBy(c.user) {
		return nil, status.Errorf(status.Held, "it belongs to %s, and volumes are attached for %s: keep the old credential valid until this node has been drained", c.user, saved.Client)
	}
	if old, err := readCredential(n.loginCopy()); err == nil && old.cluster != c.cluster && len(saved.Devices) > 0 {
		return nil, status.Errorf(status.Held, "it is for cluster %s, and volumes of cluster %s are attached: restore the Secret, or drain this node", c.cluster, old.cluster)
	}
	if err := c.check(n.Dir); err != nil {
		return nil, err
	}
	return c, nil
}

// serve serves with one credential, until there is another one or the service must stop.
func (n *node) serve(ctx context.Context, ready func()) error {
	c, unusable := n.newCredential()
	if c != nil {
		if err := c.copyTo(n.loginCopy()); err != nil {
			return err
		}
	}
	login, err := userops.OpenLogin(n.loginCopy())
	if err != nil {
		return errors.Join(unusable, err)
	}
	cfg := n.Config
	cfg.Meta = n.Connect(login)
	err = serve(cfg, func(s *Service) {
		n.serving.Store(s)
		defer n.serving.Store(nil)
		n.Log.Info("serving", "node", n.Node, "user", login.Name)
		ready()
		if !n.awaitCredential(ctx, s, login) {
			n.linger(s)
		}
	})
	return errors.Join(err, cfg.Meta.Close())
}

// awaitCredential returns true when there is a credential to switch to, and false when ctx ends.
func (n *node) awaitCredential(ctx context.Context, s *Service, login *userops.Login) bool {
	for said := ""; linux.Sleep(ctx, credentialEvery) == nil; {
		c, err := n.newCredential()
		if c != nil {
			n.Log.Info("switching to a new credential")
			return true
		}
		err = errors.Join(err, login.Remember(s.cfg.Meta.Addresses()))
		if s.note(noteCredential, "", err); err != nil && err.Error() != said {
			n.Log.Warn("cannot update the credential", "err", err)
			said = err.Error()
		}
	}
	return false
}

// linger keeps serving after the request to stop. When a machine shuts down, the pods that use the
// volumes may get that request at the same time, and still have data to write.
func (n *node) linger(s *Service) {
	if s.idle() {
		return
	}
	n.Log.Info("stopping when all volumes are detached or another pod takes over", "limit", n.StopDelay)
	for end := time.Now().Add(n.StopDelay); time.Now().Before(end) && !s.idle() && !n.successor(); {
		time.Sleep(standbyEvery)
	}
}

// health returns an error if a restart would help. It does not depend on the cluster.
func (n *node) health() error {
	s := n.serving.Load()
	if s == nil {
		return nil
	}
	s.idle() // blocks if the service is stuck
	for _, socket := range []string{NBDSocket(n.Dir), ControlSocket(n.Dir)} {
		if _, err := os.Stat(socket); err != nil && n.serving.Load() == s {
			return err
		}
	}
	return nil
}
