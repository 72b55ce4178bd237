// This file makes a VM's cloud-init seed follow its definition, and changes its keys and user data. The
// host that serves the seed's volume does the writing.

package vmops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/agent"
	"github.com/cairnstore/cairn/vmhook/seed"
)

// SeedChange describes new content for a VM's seed. A nil field changes nothing.
type SeedChange struct {
	Keys     *[]string `json:"sshKeys,omitempty" doc:"SSH public keys for cloud-init, as lines of authorized_keys; they replace any present ones. A new VM needs an image for this"`
	UserData *string   `json:"userData,omitempty" doc:"cloud-init user data, which replaces any present data. A new VM needs an image for this"`
}

// checkSeed validates the content of a seed, and warns of user data that cloud-init would ignore.
func (s VMService) checkSeed(content seed.Seed) error {
	if err := content.Possible(); err != nil {
		return err
	}
	if problem := seed.UserDataProblem(content.UserData); problem != "" {
		s.Say("warning: cloud-init may ignore the user data: %s", problem)
	}
	return nil
}

func (to SeedChange) content(hostname string) (content seed.Seed, err error) {
	content = seed.Seed{Hostname: hostname, UserData: []byte(admin.ValueOr(to.UserData, ""))}
	if lines := admin.ValueOr(to.Keys, nil); len(lines) > 0 {
		if content.Keys, err = seed.ParseKeys([]byte(strings.Join(lines, "\n"))); err != nil {
			return content, fmt.Errorf("sshKeys: %w", err)
		}
	}
	return content, nil
}

// setSeed replaces the SSH keys or the user data in a VM's seed, from the guest's next boot. A stopped VM
// without a seed gets one.
func (s VMService) setSeed(ctx context.Context, name string, to SeedChange) error {
	content, err := to.content(seed.HostnameOf(name))
	if err != nil {
		return err
	}
	vm, err := s.Get(ctx, name)
	if err == nil {
		err = s.checkSeed(content)
	}
	if err == nil && state.VolumeWithRole(vm, state.RoleSeed) == "" {
		vm, err = s.addSeed(ctx, vm, content)
	}
	if err != nil {
		return err
	}
	req := &pb.RenewSeedRequest{Hostname: content.Hostname, SetKeys: to.Keys != nil, Keys: content.Keys}
	if to.UserData != nil {
		req.UserData = append([]byte{}, content.UserData...)
	}
	changed, err := s.writeSeed(ctx, vm, req)
	if errors.Is(err, errSeedTooSmall) {
		return fmt.Errorf("%w: stop the VM, then run this command again", err)
	}
	if err != nil {
		return err
	}
	if changed && vm.Host != "" {
		s.Say("the guest applies the change at its next boot: `cairn vm reboot %s`", name)
	}
	return s.RenewSeed(ctx, vm)
}

// addSeed gives a VM a blank seed with room for content, and returns the new definition.
func (s VMService) addSeed(ctx context.Context, vm *pb.VM, content seed.Seed) (*pb.VM, error) {
	disk, err := s.Meta.Volume(ctx, vm.Volume)
	if err != nil {
		return nil, err
	}
	c := s.newDeviceChange(vm)
	name := volumeops.WithSuffix(c.stem, roleSuffixes[state.RoleSeed])
	c.Creates = append(c.Creates, &pb.CreateVolume{Name: name, SizeBytes: seedBytes(vm, content), Tenant: disk.Tenant, WrappedBy: disk.WrappedBy})
	c.replace(state.RoleSeed, name)
	if err := s.commitDevices(ctx, c); err != nil {
		return nil, err
	}
	s.Say("VM %s had no cloud-init seed, so cloud-init sets its guest up as a new machine at the next boot", vm.Name)
	return s.Get(ctx, vm.Name)
}

func seedBytes(vm *pb.VM, content seed.Seed) uint64 {
	content.Cards = agent.SeedCards(vm)
	return seed.VolumeBytes(len(content.Image()))
}

// fillSeed writes the first content of a VM's blank seed.
func (s VMService) fillSeed(ctx context.Context, vm *pb.VM, content seed.Seed) error {
	_, err := s.writeSeed(ctx, vm, &pb.RenewSeedRequest{Hostname: content.Hostname, SetKeys: true, Keys: content.Keys, UserData: content.UserData})
	return cmp.Or(err, ctx.Err())
}

// RenewSeed rewrites a VM's seed if the metadata marks it as stale, removes the mark, and updates vm.
// Start calls it, so an interrupted renewal is completed before the guest sees the seed. If only the
// NICs have changed, a failure is a warning, because the host tries again when it starts the VM.
func (s VMService) RenewSeed(ctx context.Context, vm *pb.VM) error {
	for try := 0; vm.StaleSeed != nil; try++ {
		soft, volume := vm.StaleSeed.NicsOnly, state.VolumeWithRole(vm, state.RoleSeed)
		var err error
		if volume != "" {
			_, err = s.writeSeed(ctx, vm, &pb.RenewSeedRequest{})
		}
		switch {
		case soft && errors.Is(err, errForeignSeed):
			s.Say("warning: cairn has not written the cloud-init seed %s, and leaves its network configuration as it is", volume)
		case soft && err != nil && ctx.Err() == nil:
			s.Say("warning: the cloud-init seed gets the NICs of VM %s when you next stop and start it: %s", vm.Name, status.Plain(err))
			return nil
		case err != nil:
			return fmt.Errorf("the cloud-init seed %s does not match VM %s yet; `cairn vm start %[2]s` tries again, and `cairn vm disk rm %[2]s %[1]s` removes it: %[3]w", volume, vm.Name, err)
		}
		vm.StaleSeed = nil // the host has seen this revision or a later one
		res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm, Revision: vm.Revision}}})
		now := res.GetVm()
		if errors.Is(err, status.Conflict) && try < admin.MaxConflictRetries {
			now, err = s.Get(ctx, vm.Name)
		}
		if err != nil {
			return err
		}
		proto.Reset(vm)
		proto.Merge(vm, now)
	}
	return nil
}

// followNICs makes the seed of a VM follow a change of its NICs.
func (s VMService) followNICs(ctx context.Context, old, vm *pb.VM) error {
	if state.VolumeWithRole(vm, state.RoleSeed) == "" {
		return nil
	}
	changed := !reflect.DeepEqual(agent.SeedCards(old), agent.SeedCards(vm))
	err := s.RenewSeed(ctx, vm)
	if err == nil && changed && vm.StaleSeed == nil && vm.Host != "" {
		s.Say("cloud-init configures the guest's network at its next boot: `cairn vm reboot %s`", vm.Name)
	}
	return err
}

var (
	errForeignSeed  = errors.New("cairn has not written it, and cannot change it")
	errSeedTooSmall = errors.New("it must grow, which a running guest would not see")
)

// writeSeed has a VM's seed written, and reports whether it has changed. The volume grows if necessary.
func (s VMService) writeSeed(ctx context.Context, vm *pb.VM, req *pb.RenewSeedRequest) (changed bool, err error) {
	req.Volume, req.SeedOf = state.VolumeWithRole(vm, state.RoleSeed), vm.Name
	refuse := func(kind status.Kind, why error) error {
		return status.Errorf(kind, "cannot change the cloud-init seed %s: %w", req.Volume, why)
	}
	for range admin.MaxConflictRetries {
		var rep *pb.RenewSeedReply
		err := volumeops.Volumes(s.Session).WhileAttached(ctx, req.Volume, func(host string) (err error) {
			rep, err = metaclient.OnHost(ctx, s.Meta, host, pb.HostControlClient.RenewSeed, req)
			return err
		})
		switch {
		case err != nil:
			return false, err
		case rep.Foreign:
			return false, refuse(status.Unsupported, errForeignSeed)
		case rep.NeedsBytes == 0:
			if rep.Changed {
				s.NoteChanged()
			}
			return rep.Changed, nil
		}
		now, err := s.Get(ctx, vm.Name)
		if err == nil && now.Host != "" {
			err = refuse(status.Held, errSeedTooSmall)
		}
		if err == nil {
			err = volumeops.Volumes(s.Session).Grow(ctx, req.Volume, seed.VolumeBytes(int(rep.NeedsBytes)))
		}
		if err != nil {
			return false, err
		}
	}
	return false, status.Errorf(status.Conflict, "the cloud-init seed %s is being changed by other commands: retry", req.Volume)
}

// compareSeed reads a VM's seed, which its creation writes last.
func (s VMService) compareSeed(ctx context.Context, d *admin.Differences, vm *pb.VM, want seed.Seed) error {
	volume := state.VolumeWithRole(vm, state.RoleSeed)
	if volume == "" {
		return admin.Unfinished("VM "+vm.Name, "it has no cloud-init seed")
	}
	return volumeops.Volumes(s.Session).WithDevice(ctx, volume, func(dev volumeops.Reader) error {
		img := make([]byte, min(dev.Size(), seed.ImageMax))
		if _, err := dev.ReadAt(img, 0); err != nil {
			return err
		}
		if seed.Blank(img) {
			return admin.Unfinished("VM "+vm.Name, "its cloud-init seed is empty")
		}
		*d = append(*d, want.Differences(img)...)
		return nil
	})
}
