package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

func TestMachineWithSystemDiskAndUnequalDataDisks(t *testing.T) {
	testenv.Root(t)
	testenv.Programs(t, "losetup", "mkfs.ext4", "/dev/loop-control")
	const systemBytes = 1 << 30
	bin := testenv.Binary(t)
	dir, err := os.MkdirTemp("", "cairn-") // short, because it holds Unix sockets
	succeed(t, err)
	t.Cleanup(func() { succeed(t, os.RemoveAll(dir)) })
	m, err := machines.NewMachine(dir, machines.Hardware{SystemBytes: systemBytes, Disks: []machines.DiskSpec{{SizeBytes: 1 << 30}, {SizeBytes: 2 << 30, Loop: true}}})
	succeed(t, err)
	t.Cleanup(func() { succeed(t, m.Close()) })

	address := fmt.Sprintf("127.254.%d.%d", os.Getpid()>>8&255, os.Getpid()&255)
	commands := Reach(dir, []string{bin})
	_, err = commands.Cairn(t.Context(), "config", "new", "--machines", address, "--to", filepath.Join(dir, "new"))
	succeed(t, err)
	succeed(t, m.Install(filepath.Join(dir, "new", address)))
	var daemons Daemons
	for _, kind := range []string{"meta", "host"} {
		daemons = append(daemons, &Daemon{Name: kind + "-1", Kind: kind, Program: bin, Config: m.ConfigFile(kind), Log: filepath.Join(dir, kind+".log")})
	}
	t.Cleanup(func() { succeed(t, daemons.Stop(syscall.SIGKILL)) })
	succeed(t, daemons.Start(t.Context()))
	succeed(t, machines.Wait{Logs: func() string { return machines.TailsIn(dir) }}.Until(t.Context(), "both disks are stores", func() error {
		out, err := commands.Cairn(t.Context(), "store", "ls", "-o", "json", "--meta", address+":7100")
		if err == nil && !(strings.Contains(out, m.Disks[0].Path) && strings.Contains(out, m.Disks[1].Path)) {
			err = errors.New(out)
		}
		return err
	}))

	filler, err := os.Create(filepath.Join(m.StateDir(), "meta", "filler"))
	succeed(t, err)
	if err := errors.Join(syscall.Fallocate(int(filler.Fd()), 0, 0, systemBytes), filler.Close()); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("filling the system disk: %v", err)
	}
	succeed(t, errors.Join(daemons.Stop(syscall.SIGKILL), m.Close()))
	if left, err := os.ReadDir(m.StateDir()); err != nil || len(left) > 0 {
		t.Errorf("the system disk is still mounted: %v, %v", left, err)
	}
}
