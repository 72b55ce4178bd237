// Package grantor answers guards of hosts, and the metadata leader who has them refused.
//
// Duty: the calls of pb.Grantor over a fence.Grantor, and its notes on disk. Layer: F3. It
// decides nothing (meta/fence), and opens no port: a metadata node serves it beside its other
// calls, and a witness on the port of its guard.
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

	"github.com/cairnstore/cairn/meta/fence"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Grantor is the one of this process.
type Grantor struct {
	pb.UnimplementedGrantorServer
	file string

	mu      sync.Mutex // guards the fields below; nobody waits for a disk under it
	core    *fence.Grantor
	groups  [2]*pb.GrantorGroup
	changed uint64 // rises with the notes
	silent  map[string]time.Duration

	disk sync.Mutex // guards kept, and the file
	kept uint64     // what of changed the file has
}

// notes is the file.
type notes struct {
	Over map[string]uint64 `json:"over"` // by host: its epochs up to this one are refused for ever
	Sum  uint32            `json:"sum"`
}

// sum is the checksum of what is refused; JSON writes the hosts in one order.
func (n *notes) sum() uint32 {
	b, _ := json.Marshal(n.Over) // of such a map it never fails
	return crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli))
}

// Open goes on with the notes of an earlier process. Without them, or with damaged ones, it
// grants nothing until the metadata leader has told it what is refused.
func Open(file string) (*Grantor, error) {
	g := &Grantor{file: file}
	n := &notes{}
	b, err := os.ReadFile(file)
	switch {
	case err == nil && json.Unmarshal(b, n) == nil && n.Over != nil && n.Sum == n.sum():
	case err == nil || errors.Is(err, os.ErrNotExist):
		n.Over = nil
	default:
		return nil, fmt.Errorf("cannot read which hosts are refused: %w", err)
	}
	g.core = fence.NewGrantor(n.Over, linux.SinceBoot())
	return g, nil
}

// Beat implements pb.GrantorServer. It touches no disk.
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

// reportAfter is from which silence on the leader hears of it.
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

// Supersedes reports whether a group is later than another, or the same with newer addresses.
func Supersedes(group, old *pb.GrantorGroup) bool {
	if group.GetNumber() != old.GetNumber() {
		return group.GetNumber() > old.GetNumber()
	}
	return old != nil && group.GetRevision() > old.GetRevision()
}

// Silent is for how long the leader who asked last had not heard hosts' processes, when it
// asked.
func (g *Grantor) Silent() map[string]time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.silent
}

// keep returns once the file has what has been refused so far.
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
		return status.Errorf(status.IO, "cannot keep which hosts are refused: %w", err)
	}
	g.kept = changed
	return nil
}
