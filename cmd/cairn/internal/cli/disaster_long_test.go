package cli

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/cairnstore/cairn/chaos/guest"
	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

// A policy backs up a running VM with an encrypted disk and a TPM to an immutable bucket, and a drill
// boots the backup. Then every machine is destroyed, and every object is deleted with the cluster's
// credentials. The steps of docs/how-to/disaster-recovery.md bring the VM back in a new cluster, which
// has only the recovery phrase and access to the bucket.
func TestLongDisaster(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "swtpm")
	boot := guestImage(t, guest.Config{Storage: true})
	boot.Append += " " + guest.StartAgent
	bucket := startS3Gate(t, true).direct
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()
	start := func(n *localCluster) *vmGuest {
		t.Cleanup(func() { n.cairn("vm", "stop", "m", "--force") }) // QEMU would outlive the cluster
		n.ok("vm", "start", "m")
		return &vmGuest{n, ctx, "m"}
	}

	n := startUp(t, dir(t))
	phrase := n.ok("repo", "add", "offsite", "s3://disks/one", "--hosts", "all", "--lock", "30d", "--passphrase-file", n.secretFile("soon forgotten"))
	n.ok("volume", "create", "v", "--size", "320M", "--encrypt")
	n.ok(append([]string{"vm", "create", "m", "--volume", "v", "--tpm"}, boot.CreateFlags(256<<20)...)...)
	g := start(n)
	g.sh("ip link set lo up; ip addr add 192.0.2.7/32 dev lo", "mkfs.xfs -q /dev/vda", "mount /dev/vda /mnt")
	until(t, "the guest agent answers", func() bool { return len(g.show().IPs) > 0 })
	g.tpm(tpmDefine)
	g.store("aaaa")
	n.ok("protect", "set", "prod", "--vm", "m", "--metadata", "--every", "300d", "--to", "offsite", "--keep-backups", "last=3", "--boot")
	n.ok("protect", "run", "prod")
	g.store("bbbb")
	n.ok("protect", "run", "prod")
	before := n.volumes()
	n.ok("protect", "drill", "prod")
	if tasks := n.ok("task", "ls", "--all", "-o", "json"); !strings.Contains(tasks, "guest agent of the restored VM answered") || n.volumes() != before || strings.Contains(n.ok("vm", "ls"), "drill") {
		t.Errorf("after the drill the volumes are %s, and the tasks %s", n.volumes(), tasks)
	}
	g.store("lost")

	n.ok("vm", "stop", "m", "--force")
	n.kill()
	n.must(os.RemoveAll(n.dir))
	for o := range bucket.ListObjects(ctx, "disks", minio.ListObjectsOptions{Recursive: true, WithVersions: true}) {
		n.must(o.Err)
		_ = bucket.RemoveObject(ctx, "disks", o.Key, minio.RemoveObjectOptions{VersionID: o.VersionID}) // refused if it is locked
		n.must(bucket.RemoveObject(ctx, "disks", o.Key, minio.RemoveObjectOptions{}))
	}

	n = startUp(t, dir(t))
	n.ok("repo", "add", "offsite", "s3://disks/one", "--hosts", "all", "--passphrase-file", n.secretFile(phrase))
	n.ok("backup", "verify", "offsite")
	if listed := n.ok("vm", "backup", "ls", "offsite"); strings.Count(listed, "complete") < 2 {
		t.Fatalf("the backups of the VM:\n%s", listed)
	}
	n.ok("vm", "restore", "offsite", "m")
	for _, volume := range []string{"v", "m-tpm"} {
		if v := decodeJSON[health.Volume](t, n.ok("volume", "show", volume, "-o", "json")); v.Key == "" {
			t.Errorf("%s is restored unencrypted", volume)
		}
	}
	start(n).wantStored("bbbb")
	n.awaitStatus(0, "healthy")
}
