package proxmox_test

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

const guestConfig = `agent: 0
scsi0: cairn:vm-100-disk-0,discard=on,size=64M
scsi1: cairn:vm-100-disk-1,size=64M
`

const day = 86400

// vzdump takes a full and an incremental backup of a guest, and both can be restored.
func TestBackupIncrementalAndRestore(t *testing.T) {
	c := startCluster(t)
	n := startNode(t, c, "host-1")
	v := newVzdump(c, n, 2)
	for _, disk := range []string{"vm-100-disk-0", "vm-100-disk-1"} {
		n.io(disk, nil, "write -P 7 0 32M")
	}
	var archives []string
	for i := range 2 {
		archive, size, why := v.tryJob(job{info: object{"firewall-config": "[OPTIONS]\n", "bandwidth-limit": i << 19}})
		if why != "" {
			t.Fatal(why)
		}
		if i == 1 && size != 64<<10 { // one backup piece
			t.Errorf("after 4 KiB were written, a backup has %v new bytes", size)
		}
		archives = append(archives, archive)
		n.io("vm-100-disk-1", nil, "write -P 8 1M 4k", "flush")
	}
	for i, a := range archives {
		if text := v.call("archive_get_guest_config", a); text != guestConfig {
			t.Errorf("%s has the configuration %q", a, text)
		}
		if disks := v.call("restore_vm_init", a).(object); len(disks) != 2 || disks["drive-scsi1"].(object)["size"] != 64.0*(1<<20) {
			t.Errorf("%s has the disks %v", a, disks)
		}
		file := v.call("restore_vm_volume_init", a, "drive-scsi1", object{}).(object)["qemu-img-path"].(string)
		b, err := os.ReadFile(file)
		if err != nil || len(b) != 64<<20 || b[0] != 7 || b[1<<20] != byte(7+i) || !bytes.Equal(b[32<<20:], make([]byte, 32<<20)) {
			t.Errorf("%s: a disk of %d bytes, %v", a, len(b), err)
		}
		v.call("restore_vm_volume_cleanup", a, "drive-scsi1", object{})
		if _, err := os.Stat(file); err == nil {
			t.Errorf("%s is left", file)
		}
	}
	v.encryptedDisk()
	v.guest["scsi0"] = "saved:vm-100-disk-0"
	v.refuses("is not on cairn storage", "backup_vm_query_incremental", vmid, v.devices)
	v.refuses("can only back up VMs", "backup_get_mechanism", vmid, "lxc")
}

// encryptedDisk checks that neither a backup nor a restore decrypts a disk unless the storage allows it.
func (v *vzdump) encryptedDisk() {
	const option = "cairn-backup-unencrypted"
	_, err := v.c.Cairn(v.t.Context(), "volume", "rekey", "vm-100-disk-0")
	v.must(err)
	if _, _, why := v.tryJob(job{}); !strings.Contains(why, option) {
		v.t.Errorf("the backup of an encrypted disk ended with %q", why)
	}
	conf := v.ask["storages"].(object)["saved"].(object)
	conf[option] = 1
	archive := v.backUp(job{})
	v.holds(archive, 7)
	delete(conf, option)
	v.call("job_init", v.start) // it reads the configuration again
	v.refuses(option, "restore_vm_init", archive)
}

// Backup jobs and restores are stopped, killed and disturbed.
func TestBackupMishaps(t *testing.T) {
	c := startCluster(t)
	n := startNode(t, c, "host-1")
	v := newVzdump(c, n, 1)
	v.write(1)
	first := v.backUp(job{resumed: func() { v.write(2) }})
	v.holds(first, 1)
	last := v.interruptedJobs()
	v.interruptedRestores(first)
	v.logOfAnotherGuest(last)
	v.cleanup(first, last)
	v.cleanupDuringBackup()
	v.freezing()
	n.call("free_image", storeID, n.conf, "vm-100-disk-0") // although it has a backup's snapshot
}

// interruptedJobs checks that failed jobs leave nothing behind, and returns the backup that follows
// them, which holds the pattern 3.
func (v *vzdump) interruptedJobs() string {
	base, saved := v.snapshots(), v.backups()
	v.tryJob(job{stopped: true})
	if s, b := v.snapshots(), v.backups(); !slices.Equal(s, base) || !slices.Equal(b, saved) {
		v.t.Errorf("a stopped job left the snapshots %v and the backups %v, want %v and %v", s, b, base, saved)
	}
	_, _, why := v.tryJob(job{resumed: func() {
		taken := slices.DeleteFunc(v.snapshots(), func(s string) bool { return s == base[0] })
		_, err := v.c.Cairn(v.t.Context(), "snapshot", "rm", "vm-100-disk-0@"+taken[0])
		v.must(err)
	}})
	if !strings.Contains(why, "its snapshot is gone") {
		v.t.Errorf("a job whose snapshot was deleted ended with %q", why)
	}
	v.tryJob(job{killed: true})
	v.write(3)
	archive := v.backUp(job{resumed: func() { v.call("job_cleanup") }}) // as at the end of another node's job
	v.holds(archive, 3)
	return archive
}

// interruptedRestores checks that a restore can be repeated, and that its images are removed.
func (v *vzdump) interruptedRestores(archive string) {
	host, err := os.Hostname()
	v.must(err)
	image := filepath.Base(archive) + "-drive-scsi0.raw"
	running, users := v.file("restore-another@1-"+image), v.file("restore-db.raw")
	for _, file := range []string{running, v.file("restore-" + host + "@99999999-" + image + ".part")} { // no process has that id
		v.must(os.WriteFile(file, nil, 0o600))
	}
	for _, file := range []string{users, v.file("restore-another@2-" + image), v.file("restore-" + image)} { // the last is an earlier version's
		v.must(os.WriteFile(file, nil, 0o600))
		v.must(os.Chtimes(file, time.Time{}, time.Unix(day, 0)))
	}
	for range 2 {
		v.call("restore_vm_volume_init", archive, "drive-scsi0", object{})
	}
	v.call("restore_vm_cleanup", archive) // after an error, Proxmox VE may skip restore_vm_volume_cleanup
	if left, err := filepath.Glob(v.file("restore-*")); err != nil || !slices.Equal(left, []string{running, users}) {
		v.t.Errorf("after a failed restore there are the images %v, %v", left, err)
	}
	v.must(os.Rename(v.file("cairn"), v.file("away")))
	if _, why := v.try("restore_vm_init", archive); why == "" {
		v.t.Error("a restore began, and would overwrite its guest, although the backup has no data")
	}
	v.must(os.Rename(v.file("away"), v.file("cairn")))
}

// logOfAnotherGuest checks that a guest whose backup fails before backup_init leaves the log of the
// job's previous guest alone.
func (v *vzdump) logOfAnotherGuest(archive string) {
	for _, id := range []int{vmid, vmid + 1} {
		v.must(os.WriteFile(v.file("log"), []byte{byte(id)}, 0o600))
		v.call("backup_handle_log_file", id, v.file("log"))
	}
	log := strings.TrimSuffix(v.archiveFile(archive), ".vma") + ".log"
	if b, err := os.ReadFile(log); err != nil || !bytes.Equal(b, []byte{vmid}) {
		v.t.Errorf("the log of guest %d has %v, %v", vmid, b, err)
	}
}

func (v *vzdump) archiveFile(archive string) string { return v.file("dump/" + filepath.Base(archive)) }

// cleanup checks that job_cleanup removes a backup only if Proxmox VE has deleted its archive two days ago.
func (v *vzdump) cleanup(pruned, kept string) {
	defer delete(v.ask, "ahead")
	after := func(what string, days, want int) {
		v.t.Helper()
		v.ask["ahead"] = days * day
		v.call("job_cleanup")
		if got := v.backups(); len(got) != want {
			v.t.Fatalf("%s: the backups are %v, want %d", what, got, want)
		}
	}
	content, err := os.ReadFile(v.archiveFile(pruned))
	v.must(err)
	v.tryJob(job{killed: true})
	after("a job may be running", 0, 3)
	after("a killed job is two days old", 3, 2)
	if s := v.snapshots(); len(s) != 1 {
		v.t.Errorf("a killed job left the snapshots %v", s)
	}

	v.must(os.Rename(v.file("dump"), v.file("away")))
	v.call("job_cleanup")
	after("dump cannot be listed", 3, 2)
	v.must(os.Mkdir(v.file("dump"), 0o755))
	after("dump is an empty mount point", 3, 2)
	v.must(os.WriteFile(v.file("dump/new.vma"), []byte(`{"disks":{}}`), 0o600))
	v.call("backup_init", vmid, "qemu", v.start)
	after("jobs have used that mount point for days", 6, 2)
	v.must(os.RemoveAll(v.file("dump")))
	v.must(errors.Join(os.Mkdir(v.file("dump"), 0o755), os.Remove(v.file("dump-marked"))))
	v.call("backup_init", vmid, "qemu", v.start)
	after("it was unmounted when the plugin was upgraded", 6, 2)
	v.must(os.Remove(v.file("dump")))
	v.must(os.Rename(v.file("away"), v.file("dump")))
	after("dump is back", 3, 2)

	v.must(os.Rename(v.archiveFile(pruned), v.file("aside")))
	after("an archive was just moved away", 0, 2)
	after("it has been away for days", 3, 2)
	v.must(os.Rename(v.file("aside"), v.archiveFile(pruned)))
	v.call("free_image", pruned)
	if marks, err := os.ReadDir(v.file("deleted")); err != nil || len(marks) == 0 {
		v.t.Errorf("a deletion is not recorded: %v", err)
	}
	v.must(errors.Join(os.RemoveAll(v.file("deleted")), os.WriteFile(v.archiveFile(pruned), content, 0o600)))

	v.call("prune_backups", pruned)
	after("an old backup was just pruned", 3, 2)
	odd := v.file("dump/odd.vma")
	v.must(os.WriteFile(odd, []byte(`{"disks":{"drive-`), 0o600))
	after("an archive is damaged", 3, 2)
	v.must(os.WriteFile(odd, []byte("VMA\x00..."), 0o600))
	v.must(os.Mkdir(v.file("dump/directory.vma"), 0o755))
	after("a backup was pruned a day ago", 1, 2)
	after("a backup was pruned three days ago", 3, 1)
	v.holds(kept, 3)
}

// cleanupDuringBackup checks that a backup that has taken days survives the cleanup of a job that ends
// just as it completes.
func (v *vzdump) cleanupDuringBackup() {
	v.write(4)
	archive := v.backUp(job{resumed: func() {
		v.call("job_cleanup")
		v.ask["ahead"], v.ask["cleanup_after"] = 3*day, "show"
	}})
	delete(v.ask, "ahead")
	delete(v.ask, "cleanup_after")
	v.holds(archive, 4)
}

// freezing checks which commands a guest's agent gets.
func (v *vzdump) freezing() {
	const all, failure = "ping status freeze thaw", `{"error":{"desc":"no"}}`
	m := v.startMonitor()
	for _, tc := range []struct{ agent, state, command, reply, want, why string }{
		{agent: "1", want: all},
		{agent: "type=isa,enabled=yes", want: all},
		{agent: "0,freeze-fs=1"},
		{agent: "1,freeze-fs=0"},
		{agent: "enabled=1,freeze-fs-on-backup=off"},
		{agent: "1", state: "prelaunch"},
		{agent: "1", command: "guest-ping", reply: failure, want: "ping"},
		{agent: "1", command: "guest-fsfreeze-status", reply: `{"return":"frozen"}`, want: "ping status"},
		{agent: "1", command: "guest-fsfreeze-freeze", reply: failure, want: all},
		{agent: "1", command: "guest-fsfreeze-freeze", reply: `{"error":{"desc":"interrupted by signal"}}`, want: all, why: "interrupted"},
		{agent: "1", command: "guest-fsfreeze-thaw", reply: failure, want: all + " thaw", why: "thaw failed"},
	} {
		v.guest["agent"] = tc.agent
		m.reset(map[string]string{"query-status": `{"return":{"status":"` + cmp.Or(tc.state, "running") + `"}}`, tc.command: tc.reply})
		_, why := v.try("backup_vm_query_incremental", vmid, v.devices)
		if why != "" {
			v.call("backup_cleanup", vmid, "qemu", 0, object{"error": why})
		}
		if got := m.reset(nil); got != tc.want || (why == "") != (tc.why == "") || !strings.Contains(why, tc.why) {
			v.t.Errorf("%+v: the agent got %q, and the error is %q", tc, got, why)
		}
	}
}
