package proxmox_test

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/cluster"
)

// A disk is created, used on this node and removed.
func TestDiskLifecycle(t *testing.T) {
	c := startCluster(t)
	n := startNode(t, c, "host-1")
	disk := n.call("alloc_image", storeID, n.conf, 100, "raw", nil, 64<<10).(string)
	if disk != "vm-100-disk-0" {
		t.Errorf("the first disk is called %s", disk)
	}
	n.call("activate_volume", storeID, n.conf, disk, nil, object{})
	n.io(disk, nil, "write -P 7 1M 1M", "flush")
	n.io(disk, nil, "read -P 7 1M 1M", "read -P 0 0 1M")
	n.lists()
	n.snapshots(disk)
	n.templates()
	n.exportImport(disk)
	n.refusals(disk)
	n.longNames(disk)
	n.twoStorages(c)
	n.twoProxmoxClusters(c)
	n.encryptedExport(c)
	n.fleecing(c)
	n.anotherCluster(disk)
	n.call("deactivate_volume", storeID, n.conf, disk, nil, object{})
	n.call("free_image", storeID, n.conf, disk, nil, "raw")
	n.call("free_image", storeID, n.conf, disk, nil, "raw") // freeing is idempotent
	if left := n.call("list_images", storeID, n.conf, 100, nil, object{}).([]any); len(left) > 0 {
		t.Errorf("after free_image there are %v", left)
	}
}

// lists checks the storage status and the disk listings that Proxmox shows.
func (n *node) lists() {
	n.t.Helper()
	sum, why := n.try("status", storeID, n.conf, object{})
	if why != "" || len(sum) != 4 || sum[0].(float64) < 1<<30 || sum[0] != sum[1].(float64)+sum[2].(float64) || sum[3] != 1.0 {
		n.t.Errorf("status is %v, %s", sum, why)
	}
	if id := n.call("get_identity", n.conf, storeID); id == "" {
		n.t.Error("the storage has no identity")
	}
	state := n.call("alloc_image", storeID, n.conf, 100, "raw", "vm-100-state-Before.1", 5).(string)
	list := n.call("list_images", storeID, n.conf, 100, nil, object{}).([]any)
	if len(list) != 2 {
		n.t.Fatalf("guest 100 has the disks %v", list)
	}
	for _, e := range list {
		i := e.(object)
		if i["volid"] == storeID+":"+state && i["size"] != 8192.0 { // 5 KiB, rounded up to whole blocks
			n.t.Errorf("a state of 5 KiB is listed as %v", i)
		}
		if i["format"] != "raw" || i["vmid"] != "100" || i["ctime"].(float64) < 1e9 {
			n.t.Errorf("a disk is listed as %v", i)
		}
	}
	if only := n.call("list_images", storeID, n.conf, nil, []string{storeID + ":" + state}, object{}).([]any); len(only) != 1 {
		n.t.Errorf("asked for one disk: %v", only)
	}
	if of := n.call("list_images", storeID, n.conf, 10, nil, object{}).([]any); len(of) != 0 {
		n.t.Errorf("guest 10 has the disks %v", of)
	}
	n.call("free_image", storeID, n.conf, state)
	other := object{"cairn-prefix": "pve2.", "cairn-replicas": 2, "cairn-keep": "0s"}
	for k, v := range n.conf {
		if other[k] == nil {
			other[k] = v
		}
	}
	mine := n.call("alloc_image", storeID, other, 100, "raw", nil, 1024)
	if mine != "vm-100-disk-0" { // each prefix has its own namespace
		n.t.Errorf("the first disk of another cluster is called %v", mine)
	}
	n.call("free_image", storeID, other, mine)
}

// snapshots takes a snapshot of an active disk, reads it, rolls back to it and deletes it.
func (n *node) snapshots(disk string) {
	n.t.Helper()
	n.call("volume_snapshot", n.conf, storeID, disk, "BeforeUpgrade")
	n.io(disk, nil, "write -P 8 1M 1M")
	n.call("activate_volume", storeID, n.conf, disk, "BeforeUpgrade", object{})
	n.io(disk, "BeforeUpgrade", "read -P 7 1M 1M")
	n.call("deactivate_volume", storeID, n.conf, disk, "BeforeUpgrade", object{})
	info := n.call("volume_snapshot_info", n.conf, storeID, disk).(object)
	if s, ok := info["BeforeUpgrade"].(object); !ok || len(info) != 1 || s["virtual-size"] != 64.0*(1<<20) {
		n.t.Errorf("snapshots are %v", info)
	}
	n.refuses("has no snapshot", "volume_rollback_is_possible", n.conf, storeID, disk, "never", []string{})
	n.call("volume_rollback_is_possible", n.conf, storeID, disk, "BeforeUpgrade", []string{})
	n.call("deactivate_volume", storeID, n.conf, disk, nil, object{}) // Proxmox stops the guest for a rollback
	n.call("volume_snapshot_rollback", n.conf, storeID, disk, "BeforeUpgrade")
	n.call("activate_volume", storeID, n.conf, disk, nil, object{})
	n.io(disk, nil, "read -P 7 1M 1M")
	n.call("volume_snapshot_delete", n.conf, storeID, disk, "BeforeUpgrade", 1)
	n.call("volume_snapshot_delete", n.conf, storeID, disk, "BeforeUpgrade", 1)
	n.io(disk, nil, "read -P 7 1M 1M")
}

// templates checks linked clones, and that a template cannot be deleted while it has any.
func (n *node) templates() {
	n.t.Helper()
	disk := n.call("alloc_image", storeID, n.conf, 200, "raw", nil, 64<<10)
	n.call("activate_volume", storeID, n.conf, disk, nil, object{})
	n.call("volume_snapshot", n.conf, storeID, disk, "__base__") // as an interrupted create_base leaves it
	n.io(disk.(string), nil, "write -P 5 0 1M")
	base := n.call("create_base", storeID, n.conf, disk).(string)
	if again := n.call("create_base", storeID, n.conf, disk); again != base {
		n.t.Errorf("repeated, create_base returns %v, want %s", again, base)
	}
	clone := n.call("clone_image", n.conf, storeID, base, 201, nil).(string)
	if base != "base-200-disk-0" || clone != "base-200-disk-0/vm-201-disk-0" {
		n.t.Errorf("a template is called %s, its clone %s", base, clone)
	}
	n.call("activate_volume", storeID, n.conf, clone, nil, object{})
	n.io(clone, nil, "read -P 5 0 1M", "write -P 6 0 4k")
	i := n.call("list_images", storeID, n.conf, 201, nil, object{}).([]any)[0].(object)
	if i["volid"] != storeID+":"+clone || i["parent"] != base {
		n.t.Errorf("a linked clone is listed as %v", i)
	}
	n.refuses("clone", "free_image", storeID, n.conf, base, 1)
	n.call("volume_snapshot", n.conf, storeID, clone, "now")
	full := n.call("clone_image", n.conf, storeID, clone, 202, "now").(string)
	if full != "vm-202-disk-0" {
		n.t.Errorf("a clone of a snapshot is called %s", full)
	}
	moved := n.call("rename_volume", n.conf, storeID, clone, 203, nil)
	if moved != storeID+":base-200-disk-0/vm-203-disk-0" {
		n.t.Errorf("a clone that another guest gets is called %v", moved)
	}
	for _, d := range []string{full, "vm-203-disk-0", base} {
		n.call("free_image", storeID, n.conf, d)
	}
}

// exportImport exports and imports a disk in the raw+size format, in which the size precedes the data.
func (n *node) exportImport(disk string) {
	n.t.Helper()
	file := filepath.Join(n.t.TempDir(), "disk")
	n.call("volume_export", n.conf, storeID, object{"file": file, "mode": ">"}, disk, "raw+size", nil, nil, 0)
	b, err := os.ReadFile(file)
	if err != nil || len(b) != 8+64<<20 || !bytes.Equal(b[:8], []byte{0, 0, 0, 4, 0, 0, 0, 0}) || b[8+1<<20] != 7 {
		n.t.Fatalf("an exported disk of 64 MiB has %d bytes, %v", len(b), err)
	}
	in := func(mode string, rename int) (string, string) {
		out, why := n.try("volume_import", n.conf, storeID, object{"file": file, "mode": mode}, disk, "raw+size", nil, nil, 0, rename)
		if why != "" {
			return "", why
		}
		return out[0].(string), ""
	}
	if _, why := in("<", 0); !strings.Contains(why, "already exists") {
		n.t.Errorf("a disk was imported over another one: %s", why)
	}
	for _, mode := range []string{"<", "-|"} { // from a file, and from a pipe as in a transfer between nodes
		volid, why := in(mode, 1)
		if volid != storeID+":vm-100-disk-1" {
			n.t.Fatalf("a copy is called %q, %s", volid, why)
		}
		n.call("activate_volume", storeID, n.conf, "vm-100-disk-1", nil, object{})
		n.io("vm-100-disk-1", nil, "read -P 7 1M 1M", "read -P 0 2M 62M")
		n.call("free_image", storeID, n.conf, "vm-100-disk-1")
	}
}

// refusals checks that invalid requests fail with actionable messages.
func (n *node) refusals(disk string) {
	n.t.Helper()
	n.refuses("must begin with vm-100-", "alloc_image", storeID, n.conf, 100, "raw", "vm-101-disk-0", 1024)
	n.refuses("raw, not qcow2", "alloc_image", storeID, n.conf, 100, "qcow2", nil, 1024)
	n.refuses("already exists", "alloc_image", storeID, n.conf, 100, "raw", disk, 1024)
	n.refuses("not a valid disk name", "path", n.conf, "../etc/passwd", storeID)
	n.refuses("cannot shrink", "volume_resize", n.conf, storeID, disk, 1<<20, 0)
	n.refuses("does not exist in cairn", "volume_size_info", n.conf, storeID, "vm-1-disk-9", 5)
	n.refuses("give --cairn-cluster", "on_add_hook", storeID, object{"cairn-config": "/nowhere"})
	n.refuses("must be a cairn host", "activate_storage", storeID, object{"cairn-config": "/nowhere"}, object{})
}

// volids returns the disks that a storage lists for a guest, sorted.
func (n *node) volids(store string, conf object, guest int) string {
	n.t.Helper()
	var ids []string
	for _, e := range n.call("list_images", store, conf, guest, nil, object{}).([]any) {
		ids = append(ids, e.(object)["volid"].(string))
	}
	slices.Sort(ids)
	return strings.Join(ids, " ")
}

// longNames takes snapshots, with memory, whose names are as long as Proxmox allows.
func (n *node) longNames(disk string) {
	n.t.Helper()
	for _, name := range []string{"PRE_UPGRADE_OF_THE_DATABASE_SERVER_2026", "PRE_UPGRADE_OF_THE_DATABASE_SERVEr_2026x"} {
		n.call("volume_snapshot", n.conf, storeID, disk, name)
		if info := n.call("volume_snapshot_info", n.conf, storeID, disk).(object); info[name] == nil || len(info) != 1 {
			n.t.Errorf("after snapshot %s there are %v", name, info)
		}
		n.call("volume_snapshot_delete", n.conf, storeID, disk, name, 1)
		conf := maps.Clone(n.conf)
		conf["cairn-prefix"] = strings.Repeat("p", 21)
		state := n.call("alloc_image", storeID, conf, 999999999, "raw", "vm-999999999-state-"+name, 4).(string)
		if got := n.volids(storeID, conf, 999999999); got != storeID+":"+state {
			n.t.Errorf("the memory %s is listed as %q", state, got)
		}
		n.call("free_image", storeID, conf, state)
	}
}

// twoStorages checks that storages with the same prefix list and remove only their own disks. Both
// list those of earlier versions, which have no tag, and neither removes them.
func (n *node) twoStorages(c *cluster.Cluster) {
	n.t.Helper()
	n.ask = object{"storages": object{"a": n.conf, "b": n.conf}}
	n.must(c.CreateVolume(n.t.Context(), "vm-300-disk-0", 1<<20, 3))
	disk := n.call("alloc_image", "a", n.conf, 300, "raw", nil, 1024)
	n.call("alloc_image", "b", n.conf, 300, "raw", nil, 1024)
	n.call("volume_snapshot", n.conf, "a", disk, "now")
	n.call("clone_image", n.conf, "a", disk, 300, "now")
	if a, b := n.volids("a", n.conf, 300), n.volids("b", n.conf, 300); a != "a:vm-300-disk-0 a:vm-300-disk-1 a:vm-300-disk-3" || b != "b:vm-300-disk-0 b:vm-300-disk-2" {
		n.t.Errorf("the storages list %q and %q", a, b)
	}
	n.refuses("belongs to storage b", "free_image", "a", n.conf, "vm-300-disk-2")
	n.refuses("storage b lists disk vm-300-disk-0 too", "free_image", "a", n.conf, "vm-300-disk-0")
	n.call("free_image", "a", n.conf, n.call("alloc_image", "a", n.conf, 300, "raw", nil, 1024))
	n.ask = nil
	if got := n.volids("renamed", n.conf, 300); len(strings.Fields(got)) != 4 {
		n.t.Errorf("a storage that replaces the two lists %q", got)
	}
}

// twoProxmoxClusters checks that clusters with the same prefix leave each other's disks alone.
func (n *node) twoProxmoxClusters(c *cluster.Cluster) {
	n.t.Helper()
	const early = "vm-500-cloudinit" // without tags
	n.must(c.CreateVolume(n.t.Context(), early, 1<<20, 3))
	n.call("activate_volume", storeID, n.conf, early, nil, object{})
	disk := n.call("alloc_image", storeID, n.conf, 500, "raw", nil, 1024)

	etc := n.t.TempDir()
	n.must(os.WriteFile(filepath.Join(etc, "pve-root-ca.pem"), []byte("another"), 0o600))
	n.ask = object{"etc": etc}
	for _, theirs := range []any{early, disk} {
		n.refuses("another Proxmox cluster", "activate_volume", storeID, n.conf, theirs, nil, object{})
		n.refuses("another Proxmox cluster", "free_image", storeID, n.conf, theirs)
	}
	n.call("alloc_image", storeID, n.conf, 500, "raw", nil, 1024)
	n.must(os.WriteFile(filepath.Join(etc, "pve-root-ca.pem"), []byte("renewed"), 0o600))
	if got := n.volids(storeID, n.conf, 500); got != storeID+":vm-500-disk-1" {
		n.t.Errorf("the second cluster lists %q", got)
	}
	n.ask = nil
}

// encryptedExport checks that a transfer decrypts a disk only if the storage allows it.
func (n *node) encryptedExport(c *cluster.Cluster) {
	n.t.Helper()
	const disk = "vm-600-disk-0"
	_, err := c.Cairn(n.t.Context(), "volume", "create", disk, "--size", "1M", "--encrypt")
	n.must(err)
	to, conf := object{"file": filepath.Join(n.t.TempDir(), "disk"), "mode": ">"}, maps.Clone(n.conf)
	n.refuses("option cairn-export-unencrypted", "volume_export", conf, storeID, to, disk, "raw+size", nil, nil, 0)
	conf["cairn-export-unencrypted"] = 1
	n.call("volume_export", conf, storeID, to, disk, "raw+size", nil, nil, 0)
}

// anotherCluster checks that a storage leaves the disks of a cluster alone that is not its own. The
// later calls are those of a storage that knows its cluster.
func (n *node) anotherCluster(disk string) {
	n.t.Helper()
	n.conf = n.call("on_add_hook", storeID, n.conf).(object)
	if id, _ := n.conf["cairn-cluster"].(string); len(id) != 36 || n.call("get_identity", n.conf, storeID) != id {
		n.t.Errorf("a new storage has the cluster id %q", id)
	}
	other := maps.Clone(n.conf)
	other["cairn-cluster"] = "00000000-0000-4000-8000-000000000000"
	const why = "belongs to cairn cluster 00000000-"
	n.refuses(why, "activate_volume", storeID, other, disk, nil, object{})
	n.refuses(why, "volume_snapshot_rollback", other, storeID, disk, "now")
	n.refuses(why, "free_image", storeID, other, disk)
	n.call("volume_size_info", n.conf, storeID, disk)
}

// fleecing checks that a backup's scratch disk is not kept for undeleting, unlike other disks.
func (n *node) fleecing(c *cluster.Cluster) {
	n.t.Helper()
	for _, disk := range []string{"vm-400-fleece-0", "vm-400-disk-0"} {
		n.call("alloc_image", storeID, n.conf, 400, "raw", disk, 1024)
		n.call("free_image", storeID, n.conf, disk)
	}
	if out, err := c.Cairn(n.t.Context(), "volume", "ls", "--deleted"); err != nil || strings.Contains(out, "fleece") || !strings.Contains(out, "vm-400-disk-0") {
		n.t.Errorf("the deleted volumes are %s, %v", out, err)
	}
}
