// This file keeps volumes on the nearest gateway: that of this machine, or else one in its zone.

package device

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// distance ranks a host as a gateway for this machine. Less is better.
type distance int

const (
	onMachine distance = iota
	inZone
	elsewhere
	unusable // down, drained or in maintenance
)

// location is where this machine is in the cluster.
type location struct {
	hosts []string // those that run on this machine
	zone  string   // "" if it is unknown
}

func (l location) to(h *pb.HostState) distance {
	switch {
	case !h.Up || state.TakesNothing(h.Host):
		return unusable
	case slices.Contains(l.hosts, h.Host.Name):
		return onMachine
	case l.zone != "" && h.Host.Labels["zone"] == l.zone:
		return inZone
	}
	return elsewhere
}

// nearest returns the best gateway for a volume, or nil if no host is usable. Among hosts at the
// same distance it prefers one with an in-sync replica.
func (l location) nearest(hosts []*pb.HostState, v *pb.Volume) *pb.HostState {
	least := unusable
	for _, h := range hosts {
		least = min(least, l.to(h))
	}
	if least == unusable {
		return nil
	}
	hosts = slices.DeleteFunc(slices.Clone(hosts), func(h *pb.HostState) bool { return l.to(h) != least })
	for _, m := range v.Members {
		if i := slices.IndexFunc(hosts, func(h *pb.HostState) bool { return m.InSync && h.Host.Name == m.Host }); i >= 0 {
			return hosts[i]
		}
	}
	return hosts[v.Id%uint64(len(hosts))]
}

// locator works out this machine's location.
type locator struct {
	host, zone string // as configured; "" to detect them

	mu       sync.Mutex // guards the fields below
	detected bool
	local    []string
	nodeZone string // the zone that Kubernetes gives this machine
}

// detect finds the hosts whose addresses belong to this machine. It may wait for DNS.
func (l *locator) detect(ctx context.Context, hosts []*pb.HostState) {
	local := []string{l.host}
	if l.host == "" {
		local = volumeops.LocalHosts(ctx, hosts)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.local, l.detected = local, true
}

// locate returns the location as last detected, so that a failover does not wait for DNS.
func (l *locator) locate(ctx context.Context, hosts []*pb.HostState) location {
	l.mu.Lock()
	detected := l.detected
	l.mu.Unlock()
	if !detected {
		l.detect(ctx, hosts)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	at := location{zone: l.zone}
	for _, h := range hosts {
		if slices.Contains(l.local, h.Host.Name) {
			at.hosts, at.zone = append(at.hosts, h.Host.Name), cmp.Or(at.zone, h.Host.Labels["zone"])
		}
	}
	at.zone = cmp.Or(at.zone, l.nodeZone)
	return at
}

// locate records the zone that Kubernetes gives this machine, and returns the machine's location.
func (s *Service) locate(ctx context.Context, nodeZone string) (location, error) {
	s.locator.mu.Lock()
	s.locator.nodeZone = nodeZone
	s.locator.mu.Unlock()
	s.mu.Lock()
	s.saved.Zone = nodeZone
	err := s.save()
	s.mu.Unlock()
	if err != nil {
		return location{}, err
	}
	hosts, err := s.cfg.Meta.Hosts(ctx)
	if err != nil {
		return location{}, err
	}
	s.locator.detect(ctx, hosts)
	return s.locator.locate(ctx, hosts), nil
}

// A move pauses I/O like a failover, so volumes move only to a host that has stayed usable for a
// while, and ever more rarely if that fails.
const (
	relocateEvery = 4 * time.Second
	steadyPolls   = 3
	maxBackoffs   = 10 // doublings of relocateEvery, to about an hour
)

// relocate moves volumes to a nearer gateway, and away from one that is drained or in maintenance.
func (s *Service) relocate() {
	usable := map[string]int{} // consecutive polls, by host
	for linux.Sleep(s.ctx, cmp.Or(s.cfg.relocateEvery, relocateEvery)) == nil {
		all := s.attachments()
		if len(all) == 0 || s.cfg.Meta.ForTenant() { // tenant users do not choose hosts
			clear(usable)
			continue
		}
		hosts, err := s.cfg.Meta.Hosts(s.ctx)
		if err != nil {
			continue
		}
		s.locator.detect(s.ctx, hosts)
		at := s.locator.locate(s.ctx, hosts)
		distances, polls := map[string]distance{}, map[string]int{}
		var steady []*pb.HostState
		for _, h := range hosts {
			name := h.Host.Name
			if distances[name] = at.to(h); distances[name] != unusable {
				polls[name] = usable[name] + 1
			}
			if polls[name] >= steadyPolls {
				steady = append(steady, h)
			}
		}
		usable = polls
		for _, a := range all {
			now := distances[*a.g.at.Load()]
			nearer := slices.DeleteFunc(slices.Clone(steady), func(h *pb.HostState) bool { return at.to(h) >= now })
			if len(nearer) == 0 {
				s.note(noteMove, a.g.volume, nil)
				continue
			}
			if ids.IsSnapshot(a.g.volume) || !a.connected() || time.Now().Before(a.nextMove) {
				continue
			}
			err := s.move(a, at, nearer, now == unusable)
			if s.note(noteMove, a.g.volume, err); err != nil {
				a.failedMoves = min(a.failedMoves+1, maxBackoffs)
				a.nextMove = time.Now().Add(relocateEvery << a.failedMoves)
				s.cfg.Log.Warn("cannot move a volume to a better gateway", "volume", a.g.volume, "err", err)
			}
		}
	}
}

// move fails a volume over to the best of some hosts. must means that its gateway is going away.
func (s *Service) move(a *attachment, at location, hosts []*pb.HostState, must bool) error {
	ctx, cancel := context.WithTimeout(a.ctx, aliveWait+attachWait)
	defer cancel()
	v, err := s.cfg.Meta.Volume(ctx, a.g.volume)
	if err != nil {
		return err
	}
	if !v.Unleased && !must { // it is still empty, and its next gateway would wait for a lease to expire
		return nil
	}
	to := at.nearest(hosts, v).Host
	if !a.g.answersSoon(ctx, to) {
		return status.Errorf(status.Unavailable, "host %s is up, but unreachable from this machine", to.Name)
	}
	leave, err := s.enter(ctx, a.g.volume, moving)
	if err != nil {
		return err
	}
	defer leave()
	m := &move{to: to, done: make(chan error, 1)}
	a.g.move.Store(m)
	defer a.g.move.Store(nil)
	a.redial(status.Errorf(status.Unavailable, "moving to host %s", to.Name))
	select {
	case err = <-m.done:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err == nil {
		a.failedMoves = 0
		s.cfg.Log.Info("volume moved to a better gateway", "volume", a.g.volume, "host", to.Name)
	}
	return err
}
