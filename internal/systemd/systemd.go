// Package systemd makes the two requests that cairn has for the service manager: whether the machine
// is shutting down, and to run processes in a scope.
//
// It uses systemd's private socket, which only root may open. Unlike the system bus, that socket
// exists on every installation and until the end of a shutdown.
package systemd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	manager "github.com/coreos/go-systemd/v22/dbus"
	"github.com/godbus/dbus/v5"
	"golang.org/x/sys/unix"
)

// The units of cairn's daemons that scopes are ordered against.
const (
	HostUnit  = "cairn-host.service"
	GuardUnit = "cairn-guard.service"
)

const (
	privateSocket = "/run/systemd/private"

	// requestWait bounds each request. systemd does not respond while it reloads its units.
	requestWait = 10 * time.Second
)

// Available reports whether this process is root, and systemd is the first process of its PID
// namespace. Process IDs would mean other processes to a systemd outside of that.
func Available() bool {
	if _, err := os.Stat("/run/systemd/system"); err != nil || os.Geteuid() != 0 {
		return false
	}
	name, err := os.ReadFile("/proc/1/comm")
	return err == nil && string(name) == "systemd\n"
}

// ShuttingDown reports whether the machine is powering off or rebooting.
func ShuttingDown() (stopping bool, err error) {
	if !Available() {
		return false, nil
	}
	err = request(func(ctx context.Context, c *manager.Conn) error {
		state, err := c.SystemStateContext(ctx)
		stopping = err == nil && state.Value.Value() == "stopping"
		return err
	})
	return stopping, err
}

// Scope describes a unit for processes that are already running. It disappears with the last of them.
//
// Stopping it kills them at once: systemd follows every other signal with SIGCONT, which would wake a
// guest that the fencing agent has frozen.
type Scope struct {
	Name        string // ends in .scope, and has only characters that are valid in a unit's name
	Description string
	Slice       string
	PIDs        []int

	Before []string // at a shutdown, these units stop before the scope
	After  []string // and these after it

	// Limits; 0: systemd's default.
	MemoryMaxBytes uint64
	TasksMax       uint64
	CPUWeight      uint64
	CPUsMax        uint64
}

// Start creates the scope and moves its processes there. If the first of them is in the scope
// already, it only sets the limits.
func (s Scope) Start() error {
	groups, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", s.PIDs[0]))
	if err != nil {
		return err
	}
	return request(func(ctx context.Context, c *manager.Conn) error {
		if strings.Contains(string(groups), "/"+s.Name+"\n") {
			return c.SetUnitPropertiesContext(ctx, s.Name, true, s.limits()...)
		}
		done := make(chan string, 1)
		if _, err := c.StartTransientUnitContext(ctx, s.Name, "fail", s.properties(), done); err != nil {
			return fmt.Errorf("create %s: %w", s.Name, err)
		}
		select {
		case result := <-done:
			if result != "done" {
				return fmt.Errorf("%s did not start (%s): see `journalctl -u %[1]s`", s.Name, result)
			}
			return nil
		case <-ctx.Done():
			return fmt.Errorf("%s did not start within %v: see `systemctl list-jobs`", s.Name, requestWait)
		}
	})
}

func property(name string, value any) manager.Property {
	return manager.Property{Name: name, Value: dbus.MakeVariant(value)}
}

func (s Scope) properties() []manager.Property {
	var pids []uint32
	for _, pid := range s.PIDs {
		pids = append(pids, uint32(pid))
	}
	return append(s.limits(), property("Description", s.Description), property("Slice", s.Slice), property("PIDs", pids),
		property("Before", s.Before), property("After", s.After),
		property("KillSignal", int32(unix.SIGKILL)), property("CollectMode", "inactive-or-failed"))
}

func (s Scope) limits() (ps []manager.Property) {
	for name, value := range map[string]uint64{"MemoryMax": s.MemoryMaxBytes, "TasksMax": s.TasksMax, "CPUWeight": s.CPUWeight,
		"CPUQuotaPerSecUSec": s.CPUsMax * uint64(time.Second.Microseconds())} {
		if value != 0 {
			ps = append(ps, property(name, value))
		}
	}
	return ps
}

// request calls do with a new connection, which ends after requestWait.
func request(do func(context.Context, *manager.Conn) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), requestWait)
	defer cancel()
	c, err := manager.NewConnection(func() (*dbus.Conn, error) { return dial(ctx) })
	if err == nil {
		defer c.Close()
		err = do(ctx, c)
	}
	if err != nil {
		return fmt.Errorf("systemd: %w", err)
	}
	return nil
}

func dial(ctx context.Context) (*dbus.Conn, error) {
	socket, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: privateSocket, Net: "unix"})
	if err != nil {
		return nil, err
	}
	c, err := dbus.NewConn(socket, dbus.WithContext(ctx))
	if err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	if err = c.Auth([]dbus.Auth{dbus.AuthExternal("0")}); err == nil {
		err = awaitRead(ctx, socket)
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// awaitRead returns when systemd has read all that was sent. A request that it reads together with
// the last line of the authentication stays in its buffer until more data arrives.
func awaitRead(ctx context.Context, socket *net.UnixConn) error {
	raw, err := socket.SyscallConn()
	for unread := 1; err == nil; time.Sleep(200 * time.Microsecond) {
		cerr := raw.Control(func(fd uintptr) { unread, err = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) })
		if err = errors.Join(err, cerr, ctx.Err()); unread == 0 {
			break
		}
	}
	return err
}
