// This file migrates VMs between hosts.

package vmops

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Migration is the JSON form of a completed migration.
type Migration struct {
	_ struct{} `doc:"a completed move of a VM"`

	VM      string  `json:"vm" doc:"name of the VM"`
	From    string  `json:"from" doc:"its previous host"`
	To      string  `json:"to" doc:"its new host"`
	Live    bool    `json:"live" doc:"whether the guest kept running"`
	Seconds float64 `json:"seconds" doc:"duration of the whole operation"`
	StillMs float64 `json:"stillMs" doc:"time for which the vCPUs were paused"`    // live migration: downtime, during which the vCPUs were paused
	Sent    uint64  `json:"sentBytes,omitempty" doc:"memory that was transferred"` // live migration: memory transferred
	Reason  string  `json:"reason" doc:"why that host was chosen"`
}

// MigrateVM holds the options of a migration.
type MigrateVM struct {
	request.Acts

	VM            string `json:"-" path:"name" doc:"name of the VM"`
	To            string `json:"to,omitempty" flag:"to" doc:"target host (default: the best other host; see \"cairn place explain\")"`
	Cold          bool   `json:"cold,omitempty" flag:"cold" doc:"shut the guest down and start it on the target host"`
	Bandwidth     uint64 `json:"bandwidthBytes,omitempty" flag:"bandwidth,rate" doc:"limit for copying the memory, in bytes per second, such as 100M (default: that of \"cairn place policy\")"`
	AcrossVendors bool   `json:"acrossVendors,omitempty" flag:"across-vendors" doc:"allow a target whose CPU is of another vendor, although the guest may crash there; needs --to"`
}

// movePoll is the interval at which a migration's progress is queried.
const movePoll = 100 * time.Millisecond

// Migrate moves a running or paused VM to another host, and waits for the result.
func (s VMService) Migrate(ctx context.Context, how MigrateVM) (*Migration, error) {
	begun, name, to, cold := time.Now(), how.VM, how.To, how.Cold
	vm, err := s.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	switch {
	case vm.Host == "" || vm.Desired == "stopped":
		return nil, status.Errorf(status.Conflict, "VM %s is stopped: start it on the target with `cairn vm start %s --host HOST`", name, name)
	case how.AcrossVendors && (to == "" || cold):
		return nil, status.Errorf(status.Invalid, "--across-vendors applies to a live migration to a chosen host: use it with --to, and without --cold")
	case vm.Desired != "running" && cold:
		return nil, status.Errorf(status.Conflict, "VM %s is %s: run `cairn vm resume %s` first", name, vm.Desired, name)
	case cancellable(vm):
		return nil, status.Errorf(status.Conflict, "VM %s is already being moved to host %s: check its progress with `cairn vm show %s`, or cancel with `cairn vm migrate %s --cancel`", name, vm.Queue.NextHost, name, name)
	case vm.GetQueue().GetStep() != "":
		return nil, status.Errorf(status.Conflict, "VM %s is already being started or moved (%s): check its progress with `cairn vm show %s`", name, vm.Queue.Step, name)
	case to == vm.Host:
		return nil, status.Errorf(status.Conflict, "VM %s is already on host %s", name, to)
	case vm.GetQueue().GetSliced() && !cold:
		return nil, status.Errorf(status.Conflict, "VM %s is time-sliced and waiting for its turn: it can only be migrated with --cold", name)
	}
	if err := state.CheckMigrationBandwidth(how.Bandwidth); err != nil {
		return nil, err
	}
	if to == "" {
		rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_PlaceVm{PlaceVm: &pb.PlaceVM{Vm: name, ExceptHosts: []string{vm.Host}, Live: !cold}}})
		if err != nil {
			return nil, err
		}
		to = rep.PlaceHost
		s.Say("to %s: %s", to, rep.PlaceReason)
	}
	q := &pb.VMQueue{Step: state.StepMigrating, NextHost: to, Reason: "moved by " + s.Who, BandwidthBytes: how.Bandwidth, AcrossVendors: how.AcrossVendors}
	if cold {
		q.Step, q.Cold = state.StepEvicting, true
	}
	err = s.Do(ctx, &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: name, Revision: vm.Revision, Host: vm.Host, Desired: vm.Desired, Queue: q}}})
	if err != nil {
		return nil, err
	}
	// Notify the host now. If this fails, the host learns of the migration with its next heartbeat.
	err = metaclient.TellHost(ctx, s.Meta, vm.Host, pb.HostControlClient.LookNow, &pb.VMRef{Vm: name})
	if err != nil {
		s.Say("%v; the host will be notified with its next heartbeat", err)
	}
	now, err := s.awaitMove(ctx, name, vm.Host)
	if err != nil {
		return nil, err
	}
	if now.Host != to {
		return nil, status.Errorf(status.Unavailable, "VM %s was not migrated: %s", name, now.GetQueue().GetReason())
	}
	w := &Migration{VM: name, From: vm.Host, To: to, Live: !cold, Seconds: time.Since(begun).Seconds(), Reason: now.GetQueue().GetReason()}
	if rep, err := s.hostView(ctx, now); err == nil && rep.GetMigration().GetState() == "landed" {
		w.StillMs, w.Sent = float64(rep.Migration.StillUs)/1000, rep.Migration.SentBytes
	}
	return w, nil
}

func (s VMService) hostView(ctx context.Context, vm *pb.VM) (*pb.VMReply, error) {
	return metaclient.OnHost(ctx, s.Meta, vm.Host, pb.HostControlClient.ShowVM, &pb.VMRef{Vm: vm.Name})
}

// awaitMove waits until a VM has no scheduling step in progress, and reports its progress.
func (s VMService) awaitMove(ctx context.Context, name, from string) (*pb.VM, error) {
	step, shown := "", (*MigrationProgress)(nil)
	for ; ctx.Err() == nil; linux.Sleep(ctx, movePoll) {
		vm, err := s.Get(ctx, name)
		switch now := vm.GetQueue().GetStep(); {
		case err != nil && ctx.Err() == nil:
			s.Say("%v; still waiting", err)
		case err != nil:
		case now == "":
			return vm, nil
		case now != step:
			step = now
			s.Say("%s", step)
		case now == state.StepMigrating && vm.Host == from:
			rep, _ := s.hostView(ctx, vm) // without an answer there is no progress to show
			if p := progressOf(rep.GetMigration()); p != nil && p.advances(shown) {
				shown = p
				s.Say("%s: %s", step, p)
			}
		}
	}
	return nil, status.Errorf(status.Timeout, "VM %s is still migrating: check its progress with `cairn vm show %s`, or cancel with `cairn vm migrate %s --cancel`", name, name, name)
}
