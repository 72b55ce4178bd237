// This file tests the node service when a file system fails, or the node gets in its way.

package csi

import (
	"errors"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"

	"github.com/cairnstore/cairn/proto/pb"
)

// failFileSystem stops ext4. Like errors=remount-ro, it leaves the staging mount read-write.
func (n *loopNode) failFileSystem() {
	n.must(unix.Mount("", n.target, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
}

func TestNodeRemountsFailedFileSystem(t *testing.T) {
	for _, kind := range []string{"ext4", "xfs"} {
		t.Run(kind, func(t *testing.T) {
			n := newLoopNode(t, kind)
			n.do("stage publish")
			n.must(touch(n.target + "/old"))
			if kind == "xfs" {
				n.must(exec.Command("xfs_io", "-x", "-c", "shutdown -f", n.target).Run())
			} else {
				n.failFileSystem()
			}
			n.refuses("stage", codes.FailedPrecondition, "delete the pod")
			n.do("unpublish publish")
			n.must(os.Rename(n.target+"/old", n.target+"/new"))
		})
	}
}

// An earlier release has staged the volume without a record, and the first check of its file system fails.
func TestNodeRetriesRemountOfUnrecordedVolume(t *testing.T) {
	n := newLoopNode(t, "ext4")
	n.do("stage publish")
	n.failFileSystem()
	n.do("unpublish")
	n.must(os.RemoveAll(n.d.recordDir()))
	programs := t.TempDir()
	n.must(os.WriteFile(programs+"/e2fsck", []byte("#!/bin/sh\nrm $0\nexit 8\n"), 0o755))
	t.Setenv("PATH", programs+":"+os.Getenv("PATH"))
	if n.call(t.Context(), "publish") == nil {
		t.Fatal("the volume was published although its check failed")
	}
	n.do("publish")
	n.must(touch(n.target + "/new"))
}

func TestNodeExplainsHeldDevice(t *testing.T) {
	n := newLoopNode(t, "ext4")
	n.do("stage unstage")
	rep, err := n.AttachDevice(t.Context(), &pb.AttachDeviceRequest{})
	n.must(err)
	holder, err := os.OpenFile(rep.Device.Path, os.O_RDONLY|os.O_EXCL, 0)
	n.must(err)
	defer func() { n.must(holder.Close()) }()
	n.refuses("stage", codes.FailedPrecondition, "multipathd")
}

func TestNodeExplainsDamagedXFS(t *testing.T) {
	n := newLoopNode(t, "xfs")
	n.do("stage unstage")
	f, err := os.OpenFile(n.file, os.O_WRONLY, 0)
	n.must(err)
	_, err = f.WriteAt([]byte("damage"), 108) // the label, which the superblock's checksum covers
	n.must(errors.Join(err, f.Close()))
	n.refuses("stage", codes.FailedPrecondition, "xfs_repair")
}

func TestNodeExplainsFullKubeletDirectory(t *testing.T) {
	n, dir := newLoopNode(t, "ext4"), t.TempDir()
	n.must(unix.Mount("tmpfs", dir, "tmpfs", 0, "size=16k"))
	defer func() { n.must(unix.Unmount(dir, unix.MNT_DETACH)) }()
	n.staging = dir + "/staging"
	n.refuses("stage", codes.Internal, "free space on this node")
	n.must(unix.Mount("", dir, "", unix.MS_REMOUNT, "size=64m"))
	n.do("stage unstage")
}
