package backup_test

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A policy backs up a running VM with an encrypted disk and a TPM to an immutable bucket, and a drill
// boots the backup. Then every machine is destroyed, and every object is deleted with the cluster's
// credentials. The steps of docs/how-to/disaster-recovery.md bring the VM back in a new cluster, which
// has only the recovery phrase and access to the bucket.
func TestLongDisaster(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "swtpm")
	boot := testkit.GuestImage(t, guest.Config{Storage: true})
	boot.Append += " " + guest.StartAgent
	bucket := startS3Gate(t, true).direct
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()
	start := func(n *testkit.Cluster) *testkit.Guest {
		t.Cleanup(func() { n.Cairn("vm", "stop", "m", "--force") }) // QEMU would outlive the cluster
		n.OK("vm", "start", "m")
		return &testkit.Guest{Cluster: n, Ctx: ctx, Name: "m"}
	}

	n := testkit.Up(t, testkit.Dir(t))
	phrase := n.OK("repo", "add", "offsite", "s3://disks/one", "--hosts", "all", "--lock", "30d", "--passphrase-file", secretFile(n, "soon forgotten"))
	n.OK("volume", "create", "v", "--size", "320M", "--encrypt")
	n.OK(append([]string{"vm", "create", "m", "--volume", "v", "--tpm"}, boot.CreateFlags(256<<20)...)...)
	g := start(n)
	g.Sh("ip link set lo up; ip addr add 192.0.2.7/32 dev lo", "mkfs.xfs -q /dev/vda", "mount /dev/vda /mnt")
	testkit.Until(t, "the guest agent answers", func() bool { return len(g.Show().IPs) > 0 })
	g.TPM(testkit.TPMDefine)
	g.Store("aaaa")
	n.OK("protect", "set", "prod", "--vm", "m", "--metadata", "--every", "300d", "--to", "offsite", "--keep-backups", "last=3", "--boot")
	n.OK("protect", "run", "prod")
	g.Store("bbbb")
	n.OK("protect", "run", "prod")
	before := n.Volumes()
	n.OK("protect", "drill", "prod")
	if tasks := n.OK("task", "ls", "--all", "-o", "json"); !strings.Contains(tasks, "guest agent of the restored VM answered") || n.Volumes() != before || strings.Contains(n.OK("vm", "ls"), "drill") {
		t.Errorf("after the drill the volumes are %s, and the tasks %s", n.Volumes(), tasks)
	}
	g.Store("lost")

	n.OK("vm", "stop", "m", "--force")
	n.Kill()
	n.Must(os.RemoveAll(n.Dir))
	for o := range bucket.ListObjects(ctx, "disks", minio.ListObjectsOptions{Recursive: true, WithVersions: true}) {
		n.Must(o.Err)
		_ = bucket.RemoveObject(ctx, "disks", o.Key, minio.RemoveObjectOptions{VersionID: o.VersionID}) // refused if it is locked
		n.Must(bucket.RemoveObject(ctx, "disks", o.Key, minio.RemoveObjectOptions{}))
	}

	n = testkit.Up(t, testkit.Dir(t))
	n.OK("repo", "add", "offsite", "s3://disks/one", "--hosts", "all", "--passphrase-file", secretFile(n, phrase))
	n.OK("backup", "verify", "offsite")
	if listed := n.OK("vm", "backup", "ls", "offsite"); strings.Count(listed, "complete") < 2 {
		t.Fatalf("the backups of the VM:\n%s", listed)
	}
	n.OK("vm", "restore", "offsite", "m")
	for _, volume := range []string{"v", "m-tpm"} {
		if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", volume, "-o", "json")); v.Key == "" {
			t.Errorf("%s is restored unencrypted", volume)
		}
	}
	start(n).WantStored("bbbb")
	n.AwaitStatus(0, "healthy")
}
