// This file tests I/O through a machine during an upgrade, with a scratch volume.

package clusterops

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	metaclient "github.com/cairnstore/cairn/meta/client"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The scratch volume exists from before a machine's maintenance until that machine is verified. Its
// tag names the machine. A volume of that name without the tag is a user's, and is never touched.
const (
	scratchVolume = "cairn-upgrade-check"
	scratchTag    = "upgrading"
	scratchClient = "cairn upgrade"
	scratchBytes  = 1 << 20
)

func (u *upgrader) createScratch(ctx context.Context, m health.Machine) error {
	if u.begun == m.Name || len(u.cluster.Hosts) == 0 {
		return nil
	}
	if other := u.machine(u.begun); len(other.Daemons()) > 0 {
		return status.Errorf(status.Conflict, "another `cairn upgrade` has begun to change %s: let it finish", other)
	}
	if err := u.removeScratch(ctx); err != nil { // of a machine that has left the cluster
		return err
	}
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	if _, err := volumeops.Volumes(u.Session).Create(ctx, volumeops.CreateVolume{Name: scratchVolume, SizeBytes: scratchBytes, Tags: map[string]string{scratchTag: m.Name}}); err != nil {
		return fmt.Errorf("cannot create the volume for testing I/O: %w", err)
	}
	u.begun = m.Name
	return nil
}

func (u *upgrader) removeScratch(ctx context.Context) error {
	if u.begun == "" {
		return nil
	}
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	err := u.detachScratch(ctx)
	if err == nil {
		err = volumeops.Volumes(u.Session).Remove(ctx, volumeops.RemoveVolume{Name: scratchVolume, Force: true})
	}
	if err != nil {
		return fmt.Errorf("cannot remove volume %s (%w): run the command again", scratchVolume, err)
	}
	u.begun = ""
	return nil
}

func (u *upgrader) detachScratch(ctx context.Context) error {
	v, err := u.Meta.Volume(ctx, scratchVolume)
	if err != nil || v.HolderHost == "" {
		return err
	}
	return volumeops.Volumes(u.Session).Detach(ctx, volumeops.DetachVolume{Name: scratchVolume, Force: true})
}

// checkIO writes and reads the scratch volume through each host of a machine, or through another
// host if it has none in service.
func (u *upgrader) checkIO(ctx context.Context, m health.Machine) error {
	if u.begun != m.Name {
		if len(u.cluster.Hosts) == 0 {
			return nil
		}
		if err := u.createScratch(ctx, m); err != nil { // someone has removed it
			return err
		}
	}
	drained := func(h health.Host) bool { return h.Drained }
	hosts := slices.DeleteFunc(slices.Clone(m.Hosts), drained)
	if len(hosts) == 0 {
		hosts = slices.DeleteFunc(slices.Clone(u.cluster.Hosts), drained)
		hosts = hosts[:min(1, len(hosts))]
	}
	for _, h := range hosts {
		if err := u.checkIOThrough(ctx, h.Name); err != nil {
			return fmt.Errorf("the test of I/O through %s failed: %w", h.Name, err)
		}
	}
	return nil
}

func (u *upgrader) checkIOThrough(ctx context.Context, host string) error {
	ctx, cancel := context.WithTimeout(ctx, max(u.Timeout, admin.ShortWait))
	defer cancel()
	if err := u.detachScratch(ctx); err != nil {
		return err
	}
	dev, err := u.openScratch(ctx, host)
	if dev != nil {
		stop := context.AfterFunc(ctx, func() { _ = dev.Close() }) // the request in flight reports the error
		if err = writeAndCompare(dev); stop() {
			err = errors.Join(err, dev.Close())
		}
	}
	if err != nil {
		return err
	}
	return u.detachScratch(ctx)
}

// openLocally is openScratch for a cluster without authentication, whose hosts serve only their own
// machine. A host elsewhere just attaches the volume, and the I/O goes through a host on this machine.
// The result is nil if there is none.
func (u *upgrader) openLocally(ctx context.Context, host string) (*nbdclient.Client, error) {
	uri, _, err := volumeops.Volumes(u.Session).AttachOn(ctx, scratchVolume, host, false, false)
	if err != nil {
		return nil, err
	}
	hosts, err := u.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	here := volumeops.LocalHosts(ctx, hosts)
	if slices.Contains(here, host) {
		return nbdclient.Dial(ctx, uri, nil)
	}
	if here = volumeops.Intersect(here, volumeops.InService(hosts)); len(here) == 0 {
		u.Say("warning: %s attaches volumes, but I/O was not tested: without authentication, that needs a host on this machine", host)
		return nil, nil
	}
	u.Say("%s attaches volumes; without authentication, I/O is tested through %s", host, here[0])
	if err := u.detachScratch(ctx); err != nil {
		return nil, err
	}
	return u.openLocally(ctx, here[0])
}

// openScratch attaches the scratch volume on a host and connects to it.
func (u *upgrader) openScratch(ctx context.Context, host string) (*nbdclient.Client, error) {
	if u.cluster.Open {
		return u.openLocally(ctx, host)
	}
	h, err := u.Meta.Host(ctx, host)
	if err != nil {
		return nil, err
	}
	if _, err := metaclient.OnHost(ctx, u.Meta, host, pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: scratchVolume, Client: scratchClient}); err != nil {
		return nil, err
	}
	conn, err := u.Meta.DialExport(ctx, h.Host, scratchVolume, scratchClient)
	if err != nil {
		return nil, err
	}
	return nbdclient.Open(ctx, conn, scratchVolume)
}

func writeAndCompare(dev *nbdclient.Client) error {
	written, read := make([]byte, scratchBytes), make([]byte, scratchBytes)
	rand.Read(written) // never fails
	if _, err := dev.WriteAt(written, 0); err != nil {
		return err
	}
	if err := dev.Flush(); err != nil {
		return err
	}
	if _, err := dev.ReadAt(read, 0); err != nil {
		return err
	}
	if !bytes.Equal(read, written) {
		return status.Errorf(status.Corrupt, "volume %s returned other data than was written", scratchVolume)
	}
	return nil
}
