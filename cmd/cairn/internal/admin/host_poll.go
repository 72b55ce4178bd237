package admin

import (
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
)

// HostPoll holds the status replies of the hosts that were up at one point in time.
type HostPoll struct {
	At      time.Time
	Replies map[string]*pb.HostStatusReply // by host; nil if the host did not reply
	Clocks  map[string]int64               // by host: milliseconds by which its clock is ahead of this machine's
}

// PollHosts requests the status of the gateway and the stores of each host that is up.
func (s *Session) PollHosts(ctx context.Context, hosts []*pb.HostState, ask *pb.HostStatusRequest) *HostPoll {
	x := &HostPoll{At: time.Now(), Replies: map[string]*pb.HostStatusReply{}, Clocks: map[string]int64{}}
	var mu sync.Mutex // guards x
	var wg sync.WaitGroup
	turns := make(chan struct{}, health.HostsAtOnce)
	for _, h := range hosts {
		if !h.Up {
			continue
		}
		turns <- struct{}{}
		wg.Go(func() {
			defer func() { <-turns }()
			ctx, cancel := context.WithTimeout(ctx, health.HostWait)
			defer cancel()
			rep, err := CallPooled(ctx, s, h.Host, pb.HostControlClient.HostStatus, ask)
			if err != nil {
				rep = nil
			}
			off := ClockOffsetMs(rep.GetUnixNs(), time.Now())
			mu.Lock()
			defer mu.Unlock()
			x.Replies[h.Host.Name], x.Clocks[h.Host.Name] = rep, off
		})
	}
	wg.Wait()
	return x
}

// ClockOffsetMs returns by how many milliseconds a reported time is ahead of now, the time at which
// the report arrived. It returns 0 if no time was reported.
func ClockOffsetMs(unixNs int64, now time.Time) int64 {
	if unixNs == 0 {
		return 0
	}
	return time.Unix(0, unixNs).Sub(now).Milliseconds()
}
