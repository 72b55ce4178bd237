// This file recognizes, creates, checks and grows file systems on a node.

package csi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/device"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Offsets in block 0.
const (
	ext4MagicAt     = 1080
	xfsInProgressAt = 126 // not zero until mkfs.xfs has finished
)

// detectFS returns the file system whose superblock is in block 0, or "".
func detectFS(head []byte) string {
	switch {
	case bytes.HasPrefix(head, []byte("XFSB")) && head[xfsInProgressAt] == 0:
		return "xfs"
	case binary.LittleEndian.Uint16(head[ext4MagicAt:]) == 0xEF53:
		return "ext4"
	}
	return ""
}

// withDisk calls f with a volume's device. Data goes through the kernel, whose cache thus stays
// valid. The kernel cannot tell which ranges are allocated, so the device service is asked for that.
func (d *driver) withDisk(ctx context.Context, v *pb.Device, f func(disk) error) error {
	file, err := os.OpenFile(v.Path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	export, err := client.DialPatient(ctx, nbd.UnixURI(v.Volume, device.NBDSocket(d.cfg.Device)), nil, callWait)
	if err != nil {
		return errors.Join(err, file.Close())
	}
	allocated := func(in span) (spans []span, err error) {
		extents, err := export.BlockStatus(uint64(in.from), uint64(in.to-in.from))
		at := in.from
		for _, x := range extents {
			if x.State&nbd.StateZero == 0 {
				spans = append(spans, span{at, at + int64(x.Len)})
			}
			at += int64(x.Len)
		}
		return spans, err
	}
	if v.Fresh {
		allocated = func(span) ([]span, error) { return nil, nil }
	} else {
		err = file.Sync() // the service must know about every write
	}
	if err == nil {
		err = f(disk{file: file, size: int64(v.SizeBytes), allocated: allocated})
	}
	return errors.Join(err, export.Close(), file.Close())
}

// prepare creates a file system on an empty volume, or checks the existing one, and returns its
// type. If want is "", that may be any supported type.
func (d *driver) prepare(ctx context.Context, op *operation, v *pb.Device, want string, readOnly bool) (kind string, err error) {
	var existed bool
	err = d.withDisk(ctx, v, func(volume disk) error {
		head, err := volume.head()
		if err != nil {
			return fmt.Errorf("the volume cannot be read, and was not changed: see `cairn status` (%w)", err)
		}
		switch kind = detectFS(head); {
		case kind != "" && want != "" && kind != want:
			return status.Errorf(status.Held, "the volume contains %s instead of %s, and was not changed: use a PersistentVolume with fsType %s", kind, want, kind)
		case kind != "":
			existed = true
			return nil
		case readOnly:
			return status.Errorf(status.Held, "the volume has no ext4 or XFS file system, and is read-only: mount it read-write once to format it")
		}
		kind = cmp.Or(want, "ext4")
		return op.format(volume, kind)
	})
	if err == nil && existed && kind == "ext4" && !readOnly { // XFS recovers itself when it is mounted
		err = d.fsck(op, v.Path)
	}
	return kind, err
}

// mkfsArguments assume that the volume reads as zeros, and has sectors of up to 4 KiB.
var mkfsArguments = map[string]string{
	"ext4": "-q -F -b 4096 -m 0 -E lazy_itable_init=1,lazy_journal_init=1",
	"xfs":  "-q -K -s size=4096",
}

// format creates a file system on a volume that has no data.
func (op *operation) format(volume disk, kind string) error {
	op.begin("being formatted")
	if err := volume.blank(); err != nil {
		return err
	}
	size := min(volume.size, maxImage) / blockBytes * blockBytes
	image, err := newImage(op.Staging, size)
	if err != nil {
		return fmt.Errorf("cannot create a temporary file in kubelet's directory: %w", err)
	}
	err = run(image, "mkfs."+kind, append(strings.Fields(mkfsArguments[kind]), "/proc/self/fd/3")...)
	if err == nil {
		err = volume.install(sparseDisk(image, size))
	} else {
		err = fmt.Errorf("cannot build the file system in a temporary file in %s: check the free space on this node, and the driver's memory limit (%w)", op.Staging, err)
	}
	return errors.Join(err, image.Close())
}

// fsck repairs an ext4 that was not cleanly unmounted. Exit statuses 1 to 3 mean that the repair
// succeeded, and 4 that it needs a person.
func (d *driver) fsck(op *operation, device string) error {
	op.begin("being checked")
	err := run(op.lock, "e2fsck", "-p", device)
	var exit *exec.ExitError
	switch {
	case !errors.As(err, &exit):
		return err
	case exit.ExitCode() > 0 && exit.ExitCode() < 4:
		d.cfg.Log.Warn("e2fsck has repaired the file system", "volume", op.volume, "output", err)
		d.faults.Remember(about(noteRepaired, op.volume), errInLog)
		return nil
	case exit.ExitCode() == 4:
		return errDamaged("ext4", err)
	}
	return err
}

func errDamaged(kind string, cause error) error {
	program := map[string]string{"ext4": "e2fsck", "xfs": "xfs_repair"}[kind]
	return status.Errorf(status.Held, "the file system is damaged: take a snapshot, attach the volume with `cairn device attach`, and run %s (%v)", program, cause)
}

// explainBusy adds the remedy to the error of a check or a mount, if something else has claimed the device.
func explainBusy(device string, cause error) error {
	f, err := os.OpenFile(device, os.O_RDONLY|os.O_EXCL, 0)
	if err == nil {
		_ = f.Close() // it was not written to
	}
	if !errors.Is(err, unix.EBUSY) {
		return cause
	}
	return status.Errorf(status.Held, "another program on this node holds %[1]s: find it with `lsblk %[1]s` or `fuser -v %[1]s`, and make it release the device; "+
		"multipathd, LVM and mdadm must ignore /dev/nbd* (%[2]v)", device, cause)
}

// grow expands a mounted file system to the size of its device. It does nothing if the sizes
// already match.
func (op *operation) grow(device string) error {
	all, err := mountsOf(device)
	if err != nil {
		return err
	}
	op.begin("being expanded")
	for _, m := range all {
		switch {
		case m.readOnly:
		case m.kind == "xfs":
			return run(op.lock, "xfs_growfs", m.at)
		default:
			return run(op.lock, "resize2fs", device)
		}
	}
	return status.Errorf(status.Held, "the file system is mounted read-only: it grows when it is next mounted read-write")
}

// maxOutput is how much of a program's output an error includes.
const maxOutput = 1000

// run runs a program to its end, with a file as its descriptor 3. A program that gets a volume's
// lock in this way holds it even if the driver is killed.
func run(file *os.File, name string, args ...string) error {
	cmd := exec.Command(name, args...)
	cmd.ExtraFiles = []*os.File{file}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %.*s", name, err, maxOutput, strings.Join(strings.Fields(string(out)), " "))
	}
	return nil
}
