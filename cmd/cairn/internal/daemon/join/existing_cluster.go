// This file checks a joining machine for an earlier cluster, and renames the files of an unused one.

package join

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metanode"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// existing lists what a join finds on the machine and must move out of the way.
type existing struct {
	units   []string // to stop
	listens []string // the addresses of those units
	// paths are renamed in this order. The metadata goes after the host's directory, because it
	// is the proof that this directory holds no volumes.
	paths []string
}

// inspect refuses a machine that belongs to another cluster, or whose own cluster has volumes.
// A metadata node of a larger cluster is left alone.
func (m *Machine) inspect(ctx context.Context, h *config.NewHost, t *pb.Ticket) (*existing, error) {
	host, node, err := m.loadExisting()
	if err != nil {
		return nil, err
	}
	old := &existing{}
	if host.Name != "" {
		old.units = []string{"cairn-host.socket", "cairn-host.service", "cairn-guard.service"}
		old.listens = host.Listens()
	}
	alone := isAlone(node)
	if !alone && node.ID == h.Name {
		return nil, errSameName(h.Name)
	}
	hasRun := alone && exists(node.Dir)
	if hasRun && keyring.Issued(keyring.ListIn(config.IdentityDir(node.Dir, node.ID)), t) {
		return nil, status.Errorf(status.Conflict, "this token is from this machine's own cluster: run the command on the new machine")
	}
	hostIsOwn := hasRun && (!host.Known() || keyring.OneMachine(keyring.ListIn(config.IdentityDir(host.Dir, "host-1"))) && config.CheckHostName(host.Dir, "host-1") == nil)
	returns := t.Name == keyring.HostName(h.Name) && config.CheckHostName(host.Dir, h.Name) == nil && (host.Name == "" || alone)
	if host.Known() && !hostIsOwn && !returns {
		return nil, status.Errorf(status.Conflict, "this machine is already a host of a cluster (%s holds its data): to give that host a new key, put a token of `cairn host token --for NAME` into its host.toml as join_token; to join as a new host, stop it and move %s and %s away first", host.Dir, host.Dir, m.configFile("host.toml"))
	}
	if hasRun {
		if err := m.checkUnused(ctx, node); err != nil {
			return nil, err
		}
	}
	if m.Systemctl == nil && isLocked(host.Dir) {
		return nil, status.Errorf(status.Held, "a host process uses %s: stop it, then retry", host.Dir)
	}
	failedStart := !host.Known() && !returns && exists(filepath.Join(host.Dir, "lock"))
	if hostIsOwn && host.Known() || failedStart {
		old.paths = append(old.paths, host.Dir)
	}
	if alone {
		old.units = append(old.units, "cairn-meta.service")
		old.listens = append(old.listens, node.Listens()...)
		if !returns || hostIsOwn {
			old.paths = append(old.paths, config.IdentityDir(host.Dir, "host-1"))
		}
		old.paths = append(old.paths, node.Dir, config.IdentityDir(node.Dir, node.ID), m.configFile("meta.toml"))
	}
	return old, nil
}

// loadExisting reads the machine's configuration without checking it. A daemon that it does not
// have has no name.
func (m *Machine) loadExisting() (*config.Host, *config.MetaNode, error) {
	host, node := &config.Host{Dir: m.hostDir()}, &config.MetaNode{}
	for name, into := range map[string]any{"host.toml": host, "meta.toml": node} {
		if err := config.Load(m.configFile(name), into); err != nil && status.Of(err) != status.NotFound {
			return nil, nil, fmt.Errorf("%w; correct the file, or move it away", err)
		}
	}
	return host, node, nil
}

// isAlone reports whether a node is configured like the package's single-machine cluster.
func isAlone(node *config.MetaNode) bool { return len(node.Peers) == 1 && isLoopback(node.API) }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, os.ErrNotExist)
}

func isLoopback(addr string) bool {
	host, _, _ := net.SplitHostPort(addr) // an invalid address is not loopback
	return net.ParseIP(host).IsLoopback()
}

// isLocked reports whether a running daemon holds the lock of a directory.
func isLocked(dir string) bool {
	f, err := os.Open(filepath.Join(dir, "lock"))
	if err != nil {
		return false
	}
	defer f.Close() //nolint:errcheck // nothing was written
	return errors.Is(linux.Lock(f, unix.LOCK_SH|unix.LOCK_NB), unix.EWOULDBLOCK)
}

// checkUnused refuses a one-machine cluster that has volumes, including deleted ones that can still
// be restored. If its metadata node is not running, checkUnused starts it temporarily in this
// process.
func (m *Machine) checkUnused(ctx context.Context, node *config.MetaNode) (err error) {
	unknown := func(err error) error {
		return fmt.Errorf("cannot check that this machine's own cluster has no volumes, so nothing was changed: %w", err)
	}
	conn, err := net.Dial("tcp", node.API)
	running := err == nil
	if running {
		_ = conn.Close() // nothing was sent
	} else {
		quiet := *node
		quiet.Metrics = ""
		started, startErr := metanode.Start(&quiet, slog.New(slog.DiscardHandler))
		if startErr != nil {
			return unknown(startErr)
		}
		defer func() { err = errors.Join(err, started.Close()) }()
	}
	names, err := volumesOf(ctx, node)
	switch {
	case err != nil:
		return unknown(err)
	case len(names) > 0:
		return status.Errorf(status.Conflict, "this machine runs a cluster of its own, which has volumes (%s), so nothing was changed: back them up with `cairn backup create`, remove them with `cairn volume rm` and `cairn volume purge`, then retry", units.Some(names))
	case running && m.Systemctl == nil:
		return status.Errorf(status.Held, "the metadata node of this machine's own cluster is running: stop it and its host, then retry")
	}
	return nil
}

func volumesOf(ctx context.Context, node *config.MetaNode) (names []string, err error) {
	keys, err := keyring.OpenShared(node.KeysDir())
	if err != nil {
		return nil, err
	}
	c := client.New(client.Config{Addrs: []string{node.API}, Who: "cairn host join", Keys: keys})
	defer func() { err = errors.Join(err, c.Close()) }()
	ctx, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	for _, q := range []*pb.QueryRequest{{Q: &pb.QueryRequest_Volumes{Volumes: true}}, {Q: &pb.QueryRequest_DeletedVolumes{DeletedVolumes: true}}} {
		rep, err := c.Query(ctx, q)
		if err != nil {
			return nil, err
		}
		for _, v := range rep.Volumes {
			names = append(names, v.Name)
		}
	}
	return names, nil
}

// setAside stops the old daemons and renames their files.
func (m *Machine) setAside(ctx context.Context, old *existing) error {
	if m.Systemctl != nil && len(old.units) > 0 {
		if err := m.Systemctl(ctx, append([]string{"disable", "--now"}, old.units...)...); err != nil {
			return err
		}
	}
	for _, path := range old.paths {
		if err := m.rename(path); err != nil {
			return err
		}
	}
	return nil
}

const asideSuffix = ".before-join"

// rename gives a file or directory, if it exists, an unused name that ends in asideSuffix.
func (m *Machine) rename(path string) error {
	if !exists(path) {
		return nil
	}
	to := unusedName(filepath.Clean(path))
	err := os.Rename(path, to)
	if errors.Is(err, unix.EBUSY) { // a mount point
		to = unusedName(filepath.Join(path, "data"))
		err = moveEntries(path, to)
	}
	if err != nil {
		return fmt.Errorf("cannot set %s aside: %w", path, err)
	}
	m.Say("moved %s to %s", path, to)
	return linux.SyncName(to)
}

func unusedName(path string) string {
	to := path + asideSuffix
	for n := 2; exists(to); n++ {
		to = fmt.Sprintf("%s.%d%s", path, n, asideSuffix)
	}
	return to
}

// moveEntries moves the contents of a directory into a new subdirectory.
func moveEntries(dir, to string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	if err := os.Mkdir(to, 0o700); err != nil {
		return err
	}
	for _, e := range entries {
		if name := e.Name(); name != "lost+found" && !strings.HasSuffix(name, asideSuffix) {
			if err := os.Rename(filepath.Join(dir, name), filepath.Join(to, name)); err != nil {
				return err
			}
		}
	}
	return nil
}
