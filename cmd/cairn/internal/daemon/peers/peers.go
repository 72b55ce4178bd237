// Package peers tells a daemon whose machine is shutting down what the other hosts are doing.
//
// When all machines shut down at once, as on a signal from a UPS, each host's guests need the replicas,
// the metadata nodes and the witnesses of the others until they are off. So a daemon keeps serving until
// the guests of all hosts that are shutting down have stopped. It asks those hosts directly, because
// there may be no quorum.
package peers

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	// Every is the interval between surveys.
	Every = 500 * time.Millisecond

	askWait  = 2 * time.Second
	validFor = 4 * time.Second // a host's last reply stands in for those that it misses

	// The signal to shut down reaches the machines at different times. A daemon waits lateWait for it
	// to reach the hosts that have guests, or outageWait if it sees that others are going down too.
	lateWait   = 5 * time.Second
	outageWait = 30 * time.Second
)

// Survey is the state of the other hosts at one time.
type Survey struct {
	Staying  int      // hosts that are up and not shutting down
	Leaving  int      // hosts that are shutting down, or down without being drained
	Stopping []string // hosts that are shutting down and still have guests
	Guests   bool     // a staying host has guests
}

// CanMigrate reports whether guests would be able to run on the staying hosts: there must be at least
// as many of them as hosts that leave, this one included.
func (s Survey) CanMigrate() bool { return s.Staying > s.Leaving }

// needed reports whether other hosts' guests may need a daemon so long after its shutdown began.
func (s Survey) needed(since time.Duration) bool {
	return len(s.Stopping) > 0 || s.Guests && (since < lateWait || s.Leaving > 0 && since < outageWait)
}

// Watch surveys the other hosts during one shutdown. It is not safe for concurrent use.
type Watch struct {
	hosts []*pb.Host
	last  []answer // by index in hosts
	began time.Duration
	ask   func(context.Context, *pb.Host) (*pb.HostStatusReply, error)
	now   func() time.Duration
}

type answer struct {
	*pb.HostStatusReply // nil: none yet
	at                  time.Duration
}

// NewWatch begins to watch the given hosts, except the one named self.
func NewWatch(c *client.Client, hosts []*pb.HostState, self string) *Watch {
	w := &Watch{now: linux.SinceBoot, began: linux.SinceBoot()}
	w.ask = func(ctx context.Context, h *pb.Host) (*pb.HostStatusReply, error) {
		return client.CallHost(ctx, c, h, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{MachinesOnly: true})
	}
	for _, h := range hosts {
		if h.Host.Name != self {
			w.hosts, w.last = append(w.hosts, h.Host), append(w.last, answer{at: w.began})
		}
	}
	return w
}

// Survey asks all hosts.
func (w *Watch) Survey(ctx context.Context) (s Survey) {
	ctx, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	var all sync.WaitGroup
	for i, h := range w.hosts {
		all.Go(func() {
			if rep, err := w.ask(ctx, h); err == nil {
				w.last[i] = answer{rep, w.now()}
			}
		})
	}
	all.Wait()
	for i, h := range w.hosts {
		a := w.last[i]
		switch down := w.now()-a.at > validFor; {
		case down && h.Drained:
		case down:
			s.Leaving++
		case a.GetShuttingDown():
			if s.Leaving++; len(a.Machines) > 0 {
				s.Stopping = append(s.Stopping, h.Name)
			}
		default:
			s.Staying++
			s.Guests = s.Guests || len(a.GetMachines()) > 0
		}
	}
	return s
}

// Await returns when no other host's guests need this daemon to shut down, or when ctx ends. It calls
// waiting whenever the hosts that it waits for change.
func (w *Watch) Await(ctx context.Context, waiting func(hosts []string)) {
	var told []string
	for {
		s := w.Survey(ctx)
		if !s.needed(w.now() - w.began) {
			return
		}
		if len(s.Stopping) > 0 && !slices.Equal(told, s.Stopping) {
			told = s.Stopping
			waiting(told)
		}
		if linux.Sleep(ctx, Every) != nil {
			return
		}
	}
}
