// Package grantor serves the gRPC API of a fencing lease grantor.
//
// A [Grantor] answers the heartbeats of hosts' fencing agents and the metadata leader's requests to
// refuse a host, and persists the refusals in a file. The decisions are made by package meta/fence.
// The package opens no port: a metadata node serves it with its other RPCs, and a witness on the
// port of its fencing agent.
package grantor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/fence"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Grantor implements pb.GrantorServer. A process has one.
type Grantor struct {
	pb.UnimplementedGrantorServer
	file string

	mu      sync.Mutex // guards the fields below; never held during disk I/O
	core    *fence.Grantor
	groups  [2]*pb.GrantorGroup
	changed uint64 // incremented whenever the notes change
	silent  map[string]time.Duration

	disk sync.Mutex // guards kept, and the file
	kept uint64     // the value of changed that the file reflects
}

// notes is the content of the file.
type notes struct {
	Over map[string]uint64 `json:"over"` // by host: epochs up to this one are refused permanently
	Sum  uint32            `json:"sum"`
}

// sum returns the checksum of the refusals. JSON sorts map keys, so it is deterministic.
func (n *notes) sum() uint32 {
	b, _ := json.Marshal(n.Over) // cannot fail for this type
	return crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli))
}

// Open loads the notes of an earlier process. If they are missing or corrupt, the grantor grants
// nothing until the metadata leader has sent it the refused epochs.
func Open(file string) (*Grantor, error) {
	g := &Grantor{file: file}
	n := &notes{}
	b, err := os.ReadFile(file)
	switch {
	case err == nil && json.Unmarshal(b, n) == nil && n.Over != nil && n.Sum == n.sum():
	case err == nil || errors.Is(err, os.ErrNotExist):
		n.Over = nil
	default:
		return nil, fmt.Errorf("cannot read the list of fenced hosts: %w", err)
	}
	g.core = fence.NewGrantor(n.Over, linux.SinceBoot())
	return g, nil
}

// Beat implements pb.GrantorServer. It does no disk I/O.
func (g *Grantor) Beat(_ context.Context, b *pb.GuardBeat) (*pb.GuardGrant, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	a := g.core.Hear(fence.Beat{Host: b.Host, Epoch: b.Epoch, Clock: time.Duration(b.ClockNs), Frozen: b.Frozen}, linux.SinceBoot())
	return &pb.GuardGrant{Granted: a.Granted, Over: a.Over, ClockNs: int64(a.Clock), Voters: g.groups[0], Witnesses: g.groups[1]}, nil
}

// Refuse implements pb.GrantorServer.
func (g *Grantor) Refuse(_ context.Context, r *pb.RefuseHost) (*pb.RefusedHost, error) {
	g.mu.Lock()
	if g.core.Refuse(r.Host, r.Epoch) {
		g.changed++
	}
	g.mu.Unlock()
	if err := g.keep(); err != nil {
		return nil, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return &pb.RefusedHost{GrantedMs: g.core.Ago(r.Host, linux.SinceBoot()).Milliseconds()}, nil
}

// reportAfter is the shortest silence that is reported to the leader.
const reportAfter = fence.Over / 2

// Heard implements pb.GrantorServer.
func (g *Grantor) Heard(_ context.Context, r *pb.HeardRequest) (*pb.HeardReply, error) {
	hosts := map[string]fence.Host{}
	for _, h := range r.Hosts {
		hosts[h.Host] = fence.Host{Over: h.Lost, Epoch: h.Epoch}
	}
	g.mu.Lock()
	g.silent = map[string]time.Duration{}
	for _, h := range r.Silent {
		g.silent[h.Host] = time.Duration(h.Ms) * time.Millisecond
	}
	now := linux.SinceBoot()
	if g.core.Told(hosts, now) {
		g.changed++
	}
	for i, group := range []*pb.GrantorGroup{r.Voters, r.Witnesses} {
		if Supersedes(group, g.groups[i]) {
			g.groups[i] = group
		}
	}
	rep := &pb.HeardReply{}
	for host, d := range g.core.Silent(reportAfter, now) {
		rep.Silent = append(rep.Silent, &pb.SilentHost{Host: host, Ms: d.Milliseconds()})
	}
	for host, epoch := range g.core.Ahead(hosts) {
		rep.Ahead = append(rep.Ahead, &pb.HostEpoch{Host: host, Epoch: epoch})
	}
	g.mu.Unlock()
	return rep, g.keep()
}

// Supersedes reports whether a group is newer than old, or is the same group with newer addresses.
func Supersedes(group, old *pb.GrantorGroup) bool {
	if group.GetNumber() != old.GetNumber() {
		return group.GetNumber() > old.GetNumber()
	}
	return old != nil && group.GetRevision() > old.GetRevision()
}

// Silent returns how long each host's process had been silent, as the leader last reported it.
func (g *Grantor) Silent() map[string]time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.silent
}

// keep returns once all refusals so far are durable in the file.
func (g *Grantor) keep() error {
	g.disk.Lock()
	defer g.disk.Unlock()
	g.mu.Lock()
	n, changed := notes{Over: g.core.Notes()}, g.changed
	g.mu.Unlock()
	if changed == g.kept {
		return nil
	}
	n.Sum = n.sum()
	b, err := json.Marshal(n)
	if err == nil {
		err = linux.Replace(g.file, b)
	}
	if err != nil {
		return status.Errorf(status.IO, "cannot save the list of fenced hosts: %w", err)
	}
	g.kept = changed
	return nil
}
