// This file is the task of `cairn bench cluster`. It takes one measurement at a time. A volume with one
// replica measures a disk when its own host writes to it, and a link when another host reads it.

package clusterops

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/measure"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// benchWait is how much longer than planned a measurement may take.
const benchWait = 2 * time.Minute

// benchPlan is the task's arguments.
type benchPlan struct {
	Hosts  []benchHost `json:"hosts"`
	EachMs uint64      `json:"eachMs"`
}

type benchHost struct {
	Name   string   `json:"name"`
	Stores []string `json:"stores,omitempty"` // in hex
}

// benchRun is an attempt of the task. Each attempt measures everything.
type benchRun struct {
	*admin.TaskRun
	plan   benchPlan
	report *BenchReport
}

func init() { admin.TaskKinds[leader.BenchKind] = runBench }

func runBench(ctx context.Context, run *admin.TaskRun) (any, error) {
	b := &benchRun{TaskRun: run, report: &BenchReport{Disks: []BenchDisk{}, Links: []BenchLink{}, Volumes: []BenchVolume{}}}
	if err := run.Arguments(&b.plan); err != nil {
		return nil, err
	}
	for _, h := range b.plan.Hosts {
		b.Say("measuring %s", h.Name)
		if err := b.measureHost(ctx, h); err != nil {
			return nil, admin.GiveUp(err) // a task that waits would keep its volumes
		}
	}
	return b.report, nil
}

func (b *benchRun) measureHost(ctx context.Context, h benchHost) error {
	var fastest BenchDisk // the source for the links, in case a read misses the cache
	for _, store := range h.Stores {
		d, err := b.measureDisk(ctx, h.Name, store)
		if err != nil {
			return fmt.Errorf("cannot measure store %.8s of %s: %w", store, h.Name, err)
		}
		if b.report.Disks = append(b.report.Disks, d); d.BytesPerSecond >= fastest.BytesPerSecond {
			fastest = d
		}
	}
	for _, to := range b.plan.Hosts {
		if to.Name == h.Name || len(h.Stores) == 0 {
			continue
		}
		rep, err := b.load(ctx, to.Name, &pb.MeasureVolumeRequest{Volume: b.scratchName("store-" + fastest.Store), Reads: true})
		if err != nil {
			return fmt.Errorf("cannot measure the link from %s to %s: %w", h.Name, to.Name, err)
		}
		b.report.Links = append(b.report.Links, BenchLink{From: h.Name, To: to.Name, RoundTripUs: rep.MedianUs, BytesPerSecond: rep.BytesPerSecond})
	}
	rep, v, err := b.write(ctx, h.Name, &pb.CreateVolume{Name: b.scratchName(fmt.Sprint("host-", len(b.report.Volumes)+1))}, nil)
	if err != nil {
		return fmt.Errorf("cannot measure a volume on %s: %w", h.Name, err)
	}
	b.report.Volumes = append(b.report.Volumes, BenchVolume{Host: h.Name, Replicas: v.Replicas, CommitUs: rep.MedianUs, CommitP99Us: rep.P99Us, BytesPerSecond: rep.BytesPerSecond})
	return nil
}

func (b *benchRun) measureDisk(ctx context.Context, host, store string) (d BenchDisk, err error) {
	id, err := hex.DecodeString(store)
	if err != nil {
		return d, err
	}
	rep, v, err := b.write(ctx, host, &pb.CreateVolume{Name: b.scratchName("store-" + store), Replicas: 1, Tags: map[string]string{leader.BenchStoreTag: store}}, id)
	if err != nil {
		return d, err
	}
	if len(v.Members) != 1 || !slices.Equal(v.Members[0].Store, id) {
		return d, status.Errorf(status.Unsupported, "the scratch volume is on another store: check with `cairn meta ls` that every metadata node runs release 1.3.0 or later, and retry")
	}
	return BenchDisk{Host: host, Store: store, Kind: rep.DiskKind, SyncUs: rep.FlushMedianUs, SyncP99Us: rep.FlushP99Us, BytesPerSecond: rep.BytesPerSecond}, nil
}

func (b *benchRun) scratchName(suffix string) string {
	return fmt.Sprintf("cairn-bench-%d-%s", b.ID(), suffix)
}

// write creates a scratch volume, and measures writes to it on a host. It returns the volume as it is then.
func (b *benchRun) write(ctx context.Context, host string, op *pb.CreateVolume, kindOf []byte) (*pb.MeasureVolumeReply, *pb.Volume, error) {
	op.SizeBytes = measure.VolumeBytes
	// An earlier attempt may have created it. The host refuses a volume that is not the task's.
	if err := b.Do(ctx, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: op}}); err != nil && status.Of(err) != status.Exists {
		return nil, nil, err
	}
	rep, err := b.load(ctx, host, &pb.MeasureVolumeRequest{Volume: op.Name, KindOf: kindOf})
	if err != nil {
		return nil, nil, err
	}
	v, err := b.Meta.Volume(ctx, op.Name)
	return rep, v, err
}

// load lets a host take one measurement.
func (b *benchRun) load(ctx context.Context, host string, r *pb.MeasureVolumeRequest) (*pb.MeasureVolumeReply, error) {
	if err := b.paceIfInUse(ctx); err != nil {
		return nil, err
	}
	r.EachMs, r.Paced = b.plan.EachMs, b.report.Paced
	defer b.Heartbeat()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Duration(r.EachMs)*time.Millisecond+benchWait)
	defer cancel()
	return metaclient.OnHost(ctx, b.Meta, host, pb.HostControlClient.MeasureVolume, r)
}

// paceIfInUse paces the rest of the run once any host may be serving something other than the scratch volumes.
func (b *benchRun) paceIfInUse(ctx context.Context) error {
	if b.report.Paced {
		return nil
	}
	hosts, err := b.Meta.Hosts(ctx)
	if err != nil {
		return err
	}
	foreign := func(a *pb.AttachmentStatus) bool { // a host keeps listing a fenced volume, such as that of a cancelled run
		return a.Phase != pb.AttachmentStatus_ENDED && !strings.HasPrefix(a.Volume, b.scratchName(""))
	}
	for _, rep := range b.PollHosts(ctx, hosts, &pb.HostStatusRequest{}).Replies {
		if rep == nil || rep.AttachedSnapshots > 0 || slices.ContainsFunc(rep.Attachments, foreign) {
			b.report.Paced = true
			b.Say("other volumes are attached, so the measurements are paced")
			break
		}
	}
	return nil
}
