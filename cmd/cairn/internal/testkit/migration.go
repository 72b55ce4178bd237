package testkit

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
)

// NewerQEMU returns a QEMU of a later release than the system's.
func NewerQEMU(t *testing.T) string {
	t.Helper()
	testenv.Long(t)
	NeedQEMU(t)
	path := os.Getenv("CAIRN_QEMU_NEW")
	if path == "" {
		testenv.Missing(t, "a newer QEMU in CAIRN_QEMU_NEW, as `make test-long` provides")
	}
	return path
}

// Prepend adds settings to the beginning of a host's configuration.
func (c *Cluster) Prepend(host string, lines ...string) {
	c.T.Helper()
	file := filepath.Join(c.Dir, host+".toml")
	text, err := os.ReadFile(file)
	if err == nil {
		err = os.WriteFile(file, []byte(strings.Join(append(lines, string(text)), "\n")), 0o600)
	}
	if err != nil {
		c.T.Fatal(err)
	}
}

// RunsWith reports whether a VM runs with the given QEMU binary.
func (c *Cluster) RunsWith(name, qemu string) bool {
	c.T.Helper()
	args, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", c.VMOn(name).Pid))
	return err == nil && strings.HasPrefix(string(args), qemu+"\x00")
}

// Evacuate puts a host into maintenance and waits until its VMs have left.
func (c *Cluster) Evacuate(host string) {
	c.T.Helper()
	r := c.Cairn("host", "maintenance", host, "--for", "30m", "--force")
	if c.T.Log(r.Err); r.Status != ExitOK || strings.Contains(r.Err, " stays") {
		c.T.Fatalf("maintenance of %s: status %d", host, r.Status)
	}
	for _, name := range Decode[clusterops.HostDetail](c.T, c.OK("host", "show", host, "-o", "json")).VMs {
		c.T.Logf("%s: %s", name, c.VMOn(name, host).Reason)
	}
}

// PatchedQEMU installs a copy of the system's QEMU in which every from is replaced by to.
func PatchedQEMU(t *testing.T, from, to string) string {
	t.Helper()
	system, err := exec.LookPath("qemu-system-x86_64")
	if err != nil {
		t.Fatal(err)
	}
	program, err := os.ReadFile(system)
	if err != nil || !bytes.Contains(program, []byte(from)) {
		t.Fatalf("%s lacks %q (%v)", system, from, err)
	}
	prefix := t.TempDir()
	path := filepath.Join(prefix, "bin", "qemu-system-x86_64")
	for _, err := range []error{os.Mkdir(filepath.Dir(path), 0o755), os.Symlink("/usr/lib", prefix+"/lib"), os.Symlink("/usr/share", prefix+"/share"),
		os.WriteFile(path, bytes.ReplaceAll(program, []byte(from), []byte(to)), 0o755)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	return path
}

// RejectingQEMU installs a QEMU that fails at the end of an incoming migration, because it does not
// know the state of the watchdog, i6300esb_wdt.
func RejectingQEMU(t *testing.T) string {
	return PatchedQEMU(t, "i6300esb_wdt\x00", "i6300esb_xyz\x00")
}

// StartSector starts a VM that runs a boot sector, and waits for its first output. With guest.Busy,
// it waits until the memory is filled, because a migration would otherwise have little to copy.
func (c *Cluster) StartSector(name string, s guest.Sector, host string) {
	c.T.Helper()
	image := filepath.Join(c.Dir, name+".raw")
	if err := s.WriteImage(image); err != nil {
		c.T.Fatal(err)
	}
	c.OK("volume", "import", name, image, "--format", "raw")
	c.OK("vm", "create", name, "--volume", name, "--memory", "128M")
	c.T.Cleanup(func() { c.KillMachinesOf(name) })
	c.OK("vm", "start", name, "--host", host)
	first := ""
	if bytes.Equal(s, guest.Busy) {
		first = guest.BusyFilled
	}
	Until(c.T, name+" boots", func() bool { said := c.Serial(name); return said != "" && strings.Contains(said, first) })
}

// KillMachinesOf kills a VM's QEMU processes.
func (c *Cluster) KillMachinesOf(name string) { c.Must(c.rig.KillGuests(name)) }

// Serial returns the console log of a VM, once it has settled.
func (c *Cluster) Serial(name string) string {
	c.T.Helper()
	text, _ := os.ReadFile(c.VMOn(name).Log) // empty until the guest has written
	return string(text)
}

// KeepsWriting checks that a guest.Writer has been neither restarted nor given an error.
func (c *Cluster) KeepsWriting(name string) {
	c.T.Helper()
	before := len(c.Serial(name))
	Until(c.T, name+" keeps writing", func() bool {
		said := c.Serial(name)
		if strings.Contains(said, guest.WriterFailed) {
			c.T.Fatalf("%s was restarted, or has had an I/O error: %+v", name, c.VMOn(name))
		}
		return len(said) >= before+3
	})
}
