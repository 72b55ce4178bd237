package machines

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

func TestMachineWithSystemDiskAndUnequalDataDisks(t *testing.T) {
	testenv.Root(t)
	testenv.Programs(t, "losetup", "mkfs.ext4", "/dev/loop-control")
	const systemBytes = 1 << 30
	bin := testenv.Binary(t)
	dir, err := os.MkdirTemp("", "cairn-") // short, because it holds Unix sockets
	check(t, err)
	t.Cleanup(func() { check(t, os.RemoveAll(dir)) })
	m, err := NewMachine(dir, Hardware{SystemBytes: systemBytes, Disks: []DiskSpec{{SizeBytes: 1 << 30}, {SizeBytes: 2 << 30, Loop: true}}})
	check(t, err)
	t.Cleanup(func() { check(t, m.Close()) })

	address := fmt.Sprintf("127.254.%d.%d", os.Getpid()>>8&255, os.Getpid()&255)
	_, err = run(bin, "config", "new", "--machines", address, "--to", filepath.Join(dir, "new"))
	check(t, err)
	check(t, m.Install(filepath.Join(dir, "new", address)))
	check(t, Start(t.Context(), m.AddDaemon("meta-1", "meta", bin), m.AddDaemon("host-1", "host", bin)))
	check(t, Wait{Logs: func() string { return TailsIn(dir) }}.Until(t.Context(), "both disks are stores", func() error {
		out, err := run(bin, "store", "ls", "-o", "json", "--meta", address+":7100")
		if err == nil && !(strings.Contains(out, m.Disks[0].Path) && strings.Contains(out, m.Disks[1].Path)) {
			err = errors.New(out)
		}
		return err
	}))

	filler, err := os.Create(filepath.Join(m.StateDir(), "meta", "filler"))
	check(t, err)
	if err := errors.Join(syscall.Fallocate(int(filler.Fd()), 0, 0, systemBytes), filler.Close()); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("filling the system disk: %v", err)
	}
	check(t, m.Close())
	if left, err := os.ReadDir(m.StateDir()); err != nil || len(left) > 0 {
		t.Errorf("the system disk is still mounted: %v, %v", left, err)
	}
}
