package host

import (
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// BenchmarkGuest runs three hosts in this process, so that one profile covers the whole data path.
// The volume is twice as large as the read cache.
func BenchmarkGuest(b *testing.B) {
	testenv.Programs(b, "fio")
	admin, _ := startHosts(b, 3, func(c *config.Host) { c.Stores[0].Size, c.ReadCache = "64G", "128M" })
	eventually(b, "the volume is created", func() bool {
		_, err := admin.Do(b.Context(), &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 256 << 20, Replicas: 3}}})
		return err == nil
	})
	attached, err := client.OnHost(b.Context(), admin, "host-1", pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: "v"})
	if err != nil {
		b.Fatal(err)
	}
	fio := func(b *testing.B, job string) {
		args := strings.Fields("--name=guest --ioengine=nbd --size=256M --norandommap --randrepeat=0 --end_fsync=1 " + job)
		if out, err := exec.CommandContext(b.Context(), "fio", append(args, "--uri="+attached.Uri)...).CombinedOutput(); err != nil {
			b.Fatalf("%v: %s", err, out)
		}
	}
	fio(b, "--rw=write --bs=1M --iodepth=4")

	for _, job := range []struct {
		name, rw   string
		kib, depth int
	}{
		{"read-1M", "read", 1024, 4}, {"read-4K-deep", "randread", 4, 32}, {"read-4K", "randread", 4, 1},
		{"write-1M", "write", 1024, 4}, {"write-64K", "randwrite", 64, 8},
		{"write-4K-deep", "randwrite", 4, 32}, {"write-4K", "randwrite", 4, 1}, {"commit", "randwrite --fsync=1", 4, 1},
	} {
		b.Run(job.name, func(b *testing.B) {
			b.ReportAllocs()
			user, kernel := cpuTime(b)
			fio(b, fmt.Sprintf("--rw=%s --bs=%dK --iodepth=%d --io_size=%dK", job.rw, job.kib, job.depth, b.N*job.kib))
			userAfter, kernelAfter := cpuTime(b)
			b.ReportMetric((userAfter-user)/float64(b.N), "user-ns/op")
			b.ReportMetric((kernelAfter-kernel)/float64(b.N), "kernel-ns/op")
		})
	}
}

func cpuTime(b *testing.B) (userNs, kernelNs float64) {
	var used syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &used); err != nil {
		b.Fatal(err)
	}
	return float64(used.Utime.Nano()), float64(used.Stime.Nano())
}
