// This file writes a VM's cloud-init seed.

package agent

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"

	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/seed"
)

// SeedCards describes a VM's NICs for its cloud-init seed.
func SeedCards(vm *pb.VM) (out []seed.Card) {
	for _, n := range vm.GetNics() {
		out = append(out, seed.Card{Name: n.Name, MAC: n.Mac, Addrs: n.Addrs, Gateways: n.Gateways, DNS: n.Dns, MTU: n.Mtu})
	}
	return out
}

// WriteSeed applies a request and the VM's stale_seed to the seed at an NBD URI. The caller must not
// call it twice at a time for one volume.
func WriteSeed(ctx context.Context, uri string, vm *pb.VM, r *pb.RenewSeedRequest) (_ *pb.RenewSeedReply, err error) {
	dev, err := nbdclient.Dial(ctx, uri, nil)
	if err != nil {
		return nil, err
	}
	abort := context.AfterFunc(ctx, func() { _ = dev.Close() }) // the pending request reports the failure
	defer func() {
		if abort() {
			err = errors.Join(err, dev.Close())
		}
	}()
	img := make([]byte, min(dev.Size(), seed.ImageMax))
	if _, err := dev.ReadAt(img, 0); err != nil {
		return nil, err
	}
	plan, err := planSeed(img, vm, r)
	switch {
	case err == seed.ErrForeign:
		return &pb.RenewSeedReply{Foreign: true}, nil
	case err != nil:
		return nil, err
	case plan.Bytes > len(img):
		return &pb.RenewSeedReply{NeedsBytes: uint64(plan.Bytes)}, nil
	}
	for _, phase := range plan.Phases {
		for _, w := range phase {
			if _, err := dev.WriteAt(w.Data, w.At); err != nil {
				return nil, err
			}
		}
		if err := dev.Flush(); err != nil {
			return nil, err
		}
	}
	return &pb.RenewSeedReply{Changed: len(plan.Phases) > 0}, dev.Flush() // an earlier attempt may have ended before its flush
}

func planSeed(img []byte, vm *pb.VM, r *pb.RenewSeedRequest) (seed.Renewal, error) {
	s := seed.Seed{Instance: vm.Name + "-" + strings.ToLower(rand.Text()[:8]), Hostname: r.Hostname, Keys: r.Keys, Cards: SeedCards(vm), UserData: r.UserData}
	if seed.Blank(img) && r.Hostname == "" {
		return seed.Renewal{}, status.Errorf(status.NotFound, "the seed is empty, because its creation was interrupted: write it with `cairn vm set %s --ssh-key FILE`", vm.Name)
	}
	if r.Hostname != "" || r.SetKeys || r.UserData != nil {
		if err := s.Possible(); err != nil {
			return seed.Renewal{}, err
		}
	}
	if seed.Blank(img) {
		return s.Fill(), nil
	}
	var c seed.Change
	if vm.StaleSeed != nil && !vm.StaleSeed.NicsOnly {
		c.Identity, c.Hostname = s.Instance, vm.StaleSeed.Hostname
	}
	if vm.StaleSeed != nil || r.Nics {
		c.Cards = &s.Cards
	}
	if r.SetKeys {
		c.Keys = &s.Keys
	}
	if r.UserData != nil {
		c.UserData = &s.UserData
	}
	return seed.Renew(img, c)
}
