package volume_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	hosts      = 3
	chunkBytes = 1024 * ids.BlockSize
	hop        = 100 * time.Microsecond // one way over the network
	decision   = time.Millisecond       // time for metadata to commit and reply
	tickEvery  = 50 * time.Millisecond
)

// stage is a cluster of three hosts in virtual time. Each has a gateway and a store, and the volume
// "v" has a replica on each. The same script always yields the same transcript.
type stage struct {
	copies  copySwitch
	t       *testing.T
	now     time.Duration
	began   time.Duration // start of the running command
	queue   []event       // sorted by time, then by arrival
	busy    int           // queued events other than ticks
	kv      *state.Mem
	seq     uint64
	gates   []*gateway
	servers []*server
	lines   []*line
	traffic traffic

	confirms bool // stores confirm their runs, and so report log positions
}

type event struct {
	at   time.Duration
	do   func()
	tick bool
}

// newStage registers the hosts and their stores and creates the volume.
func newStage(t *testing.T) *stage { return stageOf(t, chunkBytes, chunkBytes) }

func stageOf(t *testing.T, size, chunk uint64) *stage {
	s := &stage{t: t, kv: state.NewMem()}
	s.decide(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Audit: true, Format: state.Format}}})
	s.decide(&pb.Command{Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	for i := range hosts {
		host := fmt.Sprint("host-", i+1)
		s.must(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: host, DataAddr: host + ":1"}}}})
		n := newServer(s, i)
		s.must(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: n.id[:], Incarnation: 1, Host: host, CapacityBytes: 1 << 40}}}})
		s.servers = append(s.servers, n)
		s.gates = append(s.gates, &gateway{s: s, host: host})
	}
	s.must(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: size, ChunkBytes: chunk, Replicas: hosts}}})
	return s
}

// after schedules do to run after d.
func (s *stage) after(d time.Duration, do func()) { s.schedule(event{at: s.now + d, do: do}) }

func (s *stage) schedule(ev event) {
	i := len(s.queue)
	for i > 0 && s.queue[i-1].at > ev.at {
		i--
	}
	s.queue = slices.Insert(s.queue, i, ev)
	if !ev.tick {
		s.busy++
	}
}

// untilQuiet advances time until no message is in flight.
func (s *stage) untilQuiet() {
	for s.busy > 0 && s.now < s.began+time.Second {
		s.next()
	}
}

// pass advances time by d.
func (s *stage) pass(d time.Duration) {
	end := s.now + d
	for len(s.queue) > 0 && s.queue[0].at <= end {
		s.next()
	}
	s.now = end
}

func (s *stage) next() {
	ev := s.queue[0]
	s.queue = s.queue[1:]
	s.now = ev.at
	if !ev.tick {
		s.busy--
	}
	ev.do()
}

// decide applies a command to the real metadata state machine.
func (s *stage) decide(cmd *pb.Command) *pb.Result {
	cmd.Session, cmd.TimeUnixNs, cmd.ClockNs = "story", int64(s.now), int64(s.now)
	if cmd.GetOpenSession() == nil && cmd.GetHousekeeping() == nil {
		s.seq++
		cmd.Seq = s.seq
	}
	return state.Apply(s.kv, cmd)
}

func (s *stage) must(cmd *pb.Command) *pb.Result {
	s.t.Helper()
	res := s.decide(cmd)
	if res.Status != 0 {
		s.t.Fatalf("metadata refuses %v: %s", cmd, res.Detail)
	}
	return res
}

func (s *stage) volume() *pb.Volume { return state.VolumeByName(s.kv, "v") }

func (s *stage) gate(host string) *gateway {
	for _, g := range s.gates {
		if g.host == host {
			return g
		}
	}
	s.t.Fatalf("there is no %q", host)
	return nil
}

func (s *stage) server(name string) *server {
	for _, n := range s.servers {
		if n.name == name {
			return n
		}
	}
	s.t.Fatalf("there is no %q", name)
	return nil
}
