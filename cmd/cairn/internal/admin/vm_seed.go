// This file makes a VM's cloud-init seed match a new name and new addresses.

package admin

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/vmhook/seed"
)

// randomWord returns eight characters that make a name unique.
func randomWord() string { return strings.ToLower(rand.Text()[:8]) }

// renewSeed rewrites a VM's seed if the metadata marks it as stale, and updates vm. The VM cannot start
// meanwhile, and Start calls renewSeed, so an interrupted renewal is completed before the guest
// sees the seed.
func (s VMService) renewSeed(ctx context.Context, vm *pb.VM) error {
	if vm.StaleSeed == nil {
		return nil
	}
	if name := state.VolumeWithRole(vm, state.RoleSeed); name != "" {
		identity := seed.Seed{Instance: vm.Name + "-" + randomWord(), Hostname: vm.StaleSeed.Hostname, Cards: seedCards(vm)}
		if err := s.rewriteSeed(ctx, name, identity); err != nil {
			return fmt.Errorf("the cloud-init seed %s does not match VM %s yet; `cairn vm start %[2]s` tries again, and `cairn vm disk rm %[2]s %[1]s` removes it: %[3]w", name, vm.Name, err)
		}
	}
	vm.StaleSeed = nil
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm, Revision: vm.Revision}}})
	if err == nil {
		vm.Revision = res.Vm.Revision
	}
	return err
}

func (s VMService) rewriteSeed(ctx context.Context, name string, identity seed.Seed) error {
	v, err := s.Meta.Volume(ctx, name)
	if err != nil {
		return err
	}
	img := make([]byte, min(v.SizeBytes, seed.ImageMax))
	err = s.onVolume(ctx, v, func(dev *copier.Target) error {
		_, err := dev.ReadAt(img, 0)
		return err
	})
	if err != nil {
		return err
	}
	if img, err = identity.Renew(img); err != nil {
		return err
	}
	if uint64(len(img)) > v.SizeBytes {
		if err := s.Do(ctx, &pb.Command{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: byID(v.Id), SizeBytes: uint64(len(img))}}}); err != nil {
			return err
		}
	}
	return s.onVolume(ctx, v, func(dev *copier.Target) error {
		const from, to = seed.DirectoryAt, seed.DirectoryAt + seed.BlockBytes
		for _, part := range [][2]int{{to, len(img)}, {0, from}, {from, to}} { // the directory comes last
			if _, err := dev.WriteAt(img[part[0]:part[1]], int64(part[0])); err != nil {
				return err
			}
			if err := dev.Flush(); err != nil {
				return err
			}
		}
		return nil
	})
}

// onVolume borrows a volume and opens it for f.
func (s VMService) onVolume(ctx context.Context, v *pb.Volume, f func(*copier.Target) error) error {
	l, err := s.Volumes().borrow(ctx, v.Name)
	if err != nil {
		return err
	}
	defer func() { l.end() }() // onDevice may replace the loan
	return s.Volumes().onDevice(ctx, v.Id, v.Name, l, f)
}
