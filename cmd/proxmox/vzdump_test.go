package proxmox_test

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"github.com/cairnstore/cairn/chaos/cluster"
)

// vzdump calls a backup provider for one guest in the order of Proxmox VE's backup jobs
// (pve-manager 9.2.11, qemu-server 9.2.6).
type vzdump struct {
	node
	c       *cluster.Cluster
	disks   *node // the same node, for the methods of the cairn storage
	dir     string
	guest   object // its configuration
	devices object
	start   int
}

// job describes what happens between the calls of a backup job.
type job struct {
	resumed func() // runs when Proxmox VE has fixed the moment of the backup and the guest runs again
	stopped bool   // the job is stopped then, and cleans up
	killed  bool   // the job is killed then
	info    object
}

// newVzdump creates a backup storage, and a guest with disks of 64 MiB.
func newVzdump(c *cluster.Cluster, n *node, disks int) *vzdump {
	n.t.Helper()
	v := &vzdump{node: *n, c: c, disks: n, dir: filepath.Join(n.t.TempDir(), "my backups"), guest: object{}, devices: object{}, start: 1_800_000_000}
	v.must(os.MkdirAll(v.file("dump"), 0o755))
	for i := range disks {
		disk := n.call("alloc_image", storeID, n.conf, vmid, "raw", nil, diskBytes>>10).(string)
		n.call("activate_volume", storeID, n.conf, disk, nil, object{})
		v.guest[fmt.Sprint("scsi", i)] = storeID + ":" + disk + ",discard=on,size=64M"
		v.devices[fmt.Sprint("drive-scsi", i)] = object{"size": diskBytes}
	}
	v.ask = object{"backup": "saved", "guests": object{strconv.Itoa(vmid): v.guest},
		"storages": object{storeID: n.conf, "saved": object{"type": "cairnbackup", "path": v.dir}}}
	return v
}

func (v *vzdump) file(name string) string { return filepath.Join(v.dir, name) }

func (n *node) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

// tryJob runs a job, and returns the archive's volume name, its size and the backup's error.
func (v *vzdump) tryJob(j job) (archive string, size float64, why string) {
	v.t.Helper()
	v.start += 100
	v.call("job_init", v.start)
	archive = "backup/" + v.call("backup_init", vmid, "qemu", v.start).(object)["archive-name"].(string)
	v.call("backup_get_mechanism", vmid, "qemu")
	if _, why = v.try("backup_vm_query_incremental", vmid, v.devices); why == "" {
		if j.resumed != nil {
			j.resumed()
		}
		switch {
		case j.killed:
			return "", 0, "killed"
		case j.stopped:
			why = "interrupted by signal"
		default:
			_, why = v.try("backup_vm", vmid, guestConfig, v.devices, j.info)
		}
	}
	if why == "" {
		size = v.call("backup_cleanup", vmid, "qemu", 1, object{}).(object)["stats"].(object)["archive-size"].(float64)
	} else {
		v.call("backup_cleanup", vmid, "qemu", 0, object{"error": why})
	}
	v.call("job_cleanup")
	return archive, size, why
}

// backUp runs a job that must succeed.
func (v *vzdump) backUp(j job) string {
	v.t.Helper()
	archive, _, why := v.tryJob(j)
	if why != "" {
		v.t.Fatal(why)
	}
	return archive
}

// write fills the beginning of the first disk.
func (v *vzdump) write(pattern int) {
	v.t.Helper()
	v.disks.io("vm-100-disk-0", nil, fmt.Sprintf("write -P %d 0 4k", pattern), "flush")
}

// holds restores an archive's first disk, and checks how it begins.
func (v *vzdump) holds(archive string, pattern byte) {
	v.t.Helper()
	v.call("restore_vm_init", archive)
	f, err := os.Open(v.call("restore_vm_volume_init", archive, "drive-scsi0", object{}).(object)["qemu-img-path"].(string))
	v.must(err)
	var b [1]byte
	_, err = f.Read(b[:])
	v.must(errors.Join(err, f.Close()))
	v.call("restore_vm_volume_cleanup", archive, "drive-scsi0", object{})
	v.call("restore_vm_cleanup", archive)
	if b[0] != pattern {
		v.t.Errorf("%s holds %d, want %d", archive, b[0], pattern)
	}
}

// names returns the field "name" or "id" of each entry that a command lists.
func (v *vzdump) names(field string, args ...string) (names []string) {
	v.t.Helper()
	var list []object
	v.must(v.c.Query(v.t.Context(), &list, args...))
	for _, e := range list {
		names = append(names, e[field].(string))
	}
	return names
}

func (v *vzdump) backups() []string { return v.names("id", "backup", "ls", v.file("cairn")) }

func (v *vzdump) snapshots() []string { return v.names("name", "snapshot", "ls", "vm-100-disk-0") }

// monitor stands in for a guest's QEMU and agent, and records the commands.
type monitor struct {
	mu       sync.Mutex
	replies  map[string]string // by command; the default is an empty result
	commands []string
}

func (n *node) startMonitor() *monitor {
	n.t.Helper()
	l, err := net.Listen("unix", filepath.Join(n.qmp, strconv.Itoa(vmid)+".qmp"))
	n.must(err)
	n.t.Cleanup(func() { _ = l.Close() }) // ends the loop below
	m := &monitor{}
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			m.serve(c)
		}
	}()
	return m
}

func (m *monitor) serve(c net.Conn) {
	defer func() { _ = c.Close() }() // the client has gone
	reply := `{"QMP":{}}`
	for lines := bufio.NewScanner(c); ; {
		var cmd struct{ Execute string }
		if _, err := fmt.Fprintln(c, reply); err != nil || !lines.Scan() || json.Unmarshal(lines.Bytes(), &cmd) != nil {
			return
		}
		m.mu.Lock()
		if name, ok := strings.CutPrefix(cmd.Execute, "guest-"); ok {
			m.commands = append(m.commands, strings.TrimPrefix(name, "fsfreeze-"))
		}
		if reply = m.replies[cmd.Execute]; reply == "" {
			reply = `{"return":{}}`
		}
		m.mu.Unlock()
	}
}

// reset sets the replies, and returns the agent's commands since the previous call.
func (m *monitor) reset(replies map[string]string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	commands := strings.Join(m.commands, " ")
	m.replies, m.commands = replies, nil
	return commands
}
