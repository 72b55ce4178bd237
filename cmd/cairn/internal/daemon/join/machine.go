// This file accesses the machine: its files, its ports and systemd.

package join

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/status"
)

// Machine is the machine that joins or moves.
type Machine struct {
	ConfigDir string // /etc/cairn
	DataDir   string // /var/lib/cairn
	// Systemctl runs systemctl. It is nil if systemd is not running.
	Systemctl func(ctx context.Context, args ...string) error
	NoStart   bool // only write the configuration
	Erase     bool // destroy the content of a joining host's disk
	Say       func(format string, args ...any)

	WasMember bool // set by Join if it had nothing to do
}

// ThisMachine returns this machine, with the package's directories.
func ThisMachine(say func(format string, args ...any)) (*Machine, error) {
	if os.Geteuid() != 0 {
		return nil, status.Errorf(status.Permission, "only root can write %s and start the daemons: run the command with sudo", config.SystemDir)
	}
	m := &Machine{ConfigDir: config.SystemDir, DataDir: "/var/lib/cairn", Say: say}
	if _, err := os.Stat("/run/systemd/system"); err == nil {
		m.Systemctl = systemctl
	}
	return m, nil
}

func systemctl(ctx context.Context, args ...string) error {
	if out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("systemctl %s failed (%w): %s", strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
	return nil
}

func (m *Machine) configFile(name string) string { return filepath.Join(m.ConfigDir, name) }

// writeFile writes a file that only its owner can read. It sets one with other contents aside.
func (m *Machine) writeFile(path string, content []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if old, err := os.ReadFile(path); err != nil || !bytes.Equal(old, content) {
		if err := m.rename(path); err != nil {
			return err
		}
	}
	return linux.Replace(path, content)
}

// editFile changes a configuration file atomically, if load accepts the result. The file keeps its
// owner and mode.
func editFile[T any](path string, load func(string) (T, error), edit func(string) string) error {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return err
	}
	var st unix.Stat_t
	old, err := text.ReadFile(path)
	if err := cmp.Or(err, unix.Stat(path, &st)); err != nil {
		return err
	}
	edited, temp := edit(string(old)), path+".draft"
	if edited == string(old) {
		return nil
	}
	if err := linux.Replace(temp, []byte(edited)); err != nil {
		return err
	}
	_, err = load(temp)
	if err := cmp.Or(err, os.Chown(temp, int(st.Uid), int(st.Gid)), os.Chmod(temp, os.FileMode(st.Mode).Perm())); err != nil {
		return errors.Join(fmt.Errorf("cannot change %s: %w", path, err), os.Remove(temp))
	}
	return linux.Rename(temp, path)
}

// checkListen checks that this machine can listen on addresses. It skips those in freed, whose
// daemons are about to stop.
func checkListen(addrs, freed []string) error {
	for _, a := range addrs {
		l, err := net.Listen("tcp", a)
		switch {
		case err == nil:
			if err = l.Close(); isBroadcast(l.Addr().(*net.TCPAddr)) {
				return status.Errorf(status.Invalid, "%s is a broadcast address, to which no machine can connect: give this machine's own address", config.MachineOf(a))
			}
		case errors.As(err, new(*net.DNSError)):
			return status.Errorf(status.Conflict, "this machine cannot resolve the name %s (%w): correct it, add it to DNS or /etc/hosts, or give an IP address", config.MachineOf(a), err)
		case errors.Is(err, unix.EADDRNOTAVAIL):
			return status.Errorf(status.Conflict, "this machine does not have the address %s: add it to a network interface first", config.MachineOf(a))
		case errors.Is(err, unix.EADDRINUSE) && slices.Contains(freed, a):
			continue
		}
		if err != nil {
			return status.Errorf(status.Conflict, "this machine cannot listen on %s (%w): free that port, or use another address", a, err)
		}
	}
	return nil
}

// isBroadcast reports whether an address on which Linux has allowed a listener is a broadcast address.
// Only the routing table knows, and it refuses a TCP connection to one before anything is sent.
func isBroadcast(bound *net.TCPAddr) bool {
	if bound.IP.To4() == nil || bound.IP.IsUnspecified() {
		return false
	}
	conn, err := net.DialTimeout("tcp", net.JoinHostPort(bound.IP.String(), "0"), 100*time.Millisecond)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return errors.Is(err, unix.ENETUNREACH)
}

// inUse reports whether this machine has a listen address, and a process holds it.
func inUse(addrs string) bool {
	return errors.Is(checkListen(link.SplitAddrs(addrs), nil), unix.EADDRINUSE)
}

// accepts reports whether a daemon of this machine listens on an address.
func accepts(addrs string) bool {
	conn, err := link.Dialer{Timeout: time.Second}.Dial(context.Background(), link.SplitAddrs(addrs)[0])
	return err == nil && conn.Close() == nil
}

// await polls until done reports true, for at most askWait.
func await(ctx context.Context, done func(context.Context) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	for !done(ctx) {
		if linux.Sleep(ctx, 100*time.Millisecond) != nil {
			return false
		}
	}
	return true
}
