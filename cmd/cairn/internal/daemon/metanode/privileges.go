// This file makes a node that was started as root run as an ordinary user (ADR 0085 in docs/dev/adr).

package metanode

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/systemd"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/meta/server"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/status"
)

// account is the user and the group of a node. Only the node has the group: the user's other
// processes are operators, and must not reach the node's files.
type account struct{ uid, gid int }

func findAccount(name string) (account, error) {
	u, userErr := user.Lookup(name)
	g, groupErr := user.LookupGroup(name + "-meta")
	if userErr != nil || groupErr != nil {
		return account{}, fmt.Errorf("the user %s or the group %[1]s-meta does not exist (`cairn config sample sysusers.conf | systemd-sysusers -` creates them)", name)
	}
	uid, userErr := strconv.Atoi(u.Uid)
	gid, groupErr := strconv.Atoi(g.Gid)
	return account{uid, gid}, errors.Join(userErr, groupErr)
}

// kept is what a node keeps of the privileges of root. The zero value is for a node that runs as
// it was started.
type kept struct {
	sockets map[string][]*keptSocket // the local sockets, by API address
	helper  *rootHelper
	root    string // why the node is still root
}

// StartAs is Start, after it has switched the whole process from root to the named user. Without a
// name, or if the process is not root, it switches nothing. If the node could not work as that
// user, it stays root and reports why, so that an upgrade does not stop it.
func StartAs(ctx context.Context, name string, cfg *config.MetaNode, log *slog.Logger, sidecars ...Sidecar) (*Node, error) {
	if name == "" || os.Geteuid() != 0 {
		return start(ctx, cfg, kept{}, log, sidecars)
	}
	if c, err := keyring.DialLocal(context.Background(), cfg.API); err == nil {
		return nil, errors.Join(status.Errorf(status.Held, "a metadata node already listens on %s: stop it first", cfg.API), c.Close())
	}
	if _, err := os.Stat(cfg.Dir); errors.Is(err, os.ErrNotExist) { // it may have to be mounted or put back, not created
		if err := server.CheckDir(ServerConfig(cfg)); err != nil {
			return nil, err
		}
	}
	a, err := findAccount(name)
	if err == nil {
		err = a.adopt(cfg)
	}
	if err != nil {
		log.Warn("the metadata node keeps running as root", "why", err)
		return start(ctx, cfg, kept{root: err.Error()}, log, sidecars)
	}
	k, err := a.become(cfg, log)
	if err != nil {
		return nil, fmt.Errorf("cannot run the metadata node as user %s: %w", name, err)
	}
	return start(ctx, cfg, k, log, append(slices.Clip(sidecars), func(*config.MetaNode, *keyring.Ring, *audit.Log, *slog.Logger) (io.Closer, error) {
		return k.helper, nil
	}))
}

// become does what only root can, and then switches to the account. A failure is never a reason to
// stay root, because the node's user may have caused it.
func (a account) become(cfg *config.MetaNode, log *slog.Logger) (k kept, err error) {
	for _, dir := range ownDirs(cfg) {
		if err := a.ownContents(dir, false); err != nil {
			return k, err
		}
	}
	k.sockets = map[string][]*keptSocket{}
	for _, api := range config.Union([]string{cfg.API, formerAPI(cfg)}) {
		for _, l := range listenLocal(cfg.KeysDir(), api, log) {
			k.sockets[api] = append(k.sockets[api], keepSocket(l))
		}
	}
	if k.helper, err = a.startRootHelper(cfg); err != nil {
		return k, err
	}
	if cfg.KeysDir() == cfg.IdentityDir() {
		cfg.Identity = cfg.IdentityDir() // or Keys would make a new key elsewhere if it were denied access
	}
	cfg.ReadFile = k.helper.readFile
	return k, a.switchTo(slices.ContainsFunc(cfg.Listens(), hasLowPort))
}

// formerAPI returns the node's former API address, or "". It comes from a file that the node's user
// can write, so it must not name the socket of another daemon.
func formerAPI(cfg *config.MetaNode) string {
	former := cfg.Move().Former
	if config.CheckAddr("former", former) != nil || strings.Contains(former, "/") || portOf(former) != portOf(cfg.API) {
		return ""
	}
	return former
}

// portOf returns the port of the first of a list of valid addresses.
func portOf(addrs string) int {
	_, name, _ := net.SplitHostPort(link.SplitAddrs(addrs)[0])
	port, _ := net.LookupPort("tcp", name)
	return port
}

func hasLowPort(addrs string) bool {
	return slices.ContainsFunc(link.SplitAddrs(addrs), func(a string) bool { return portOf(a) > 0 && portOf(a) < 1024 })
}

// switchTo changes the user of all threads permanently. With lowPorts, they keep one capability, which
// lets them listen on ports below 1024.
func (a account) switchTo(lowPorts bool) error {
	if lowPorts {
		if _, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_KEEPCAPS, 1, 0); errno != 0 {
			return os.NewSyscallError("prctl", errno)
		}
	}
	if err := errors.Join(syscall.Setgroups(nil), syscall.Setgid(a.gid), syscall.Setuid(a.uid)); err != nil || !lowPorts {
		return os.NewSyscallError("setuid", err)
	}
	const bind = 1 << unix.CAP_NET_BIND_SERVICE
	header, sets := &unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &[2]unix.CapUserData{{Effective: bind, Permitted: bind}}
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_CAPSET, uintptr(unsafe.Pointer(header)), uintptr(unsafe.Pointer(sets)), 0)
	if errno != 0 {
		return os.NewSyscallError("capset", errno)
	}
	return nil
}

// ShuttingDown reports whether the node's machine is powering off or rebooting.
func (m *Node) ShuttingDown() (bool, error) {
	if m.kept.helper == nil {
		return systemd.ShuttingDown()
	}
	return m.kept.helper.shuttingDown()
}
