// Package leader decides for the whole cluster: who may read a volume, where copies
// and VMs go, and what the event log tells of hosts and the pool.
//
// Duty: the steps of one leader's term. Each takes the time as an argument, reads the
// state and puts commands into the log. Layer: F3. It has no goroutine, no timer and no
// network, and the same calls have the same effects: meta/server drives it from a Raft
// node, chaos/sim in virtual time.
//
//	command      what a client's command needs of the leader, before and after its entry
//	lease        who may serve reads of a volume, and when older ones have ended
//	heartbeat    what a host says, and what it is told
//	stores       hosts and stores as heartbeats show them; places of new chunks
//	relocate     places of further copies
//	heat         which chunks are used, how much, and when last
//	placer       what decides on places, and what it sees
//	queue        VMs that wait for a host
//	failover     VMs of hosts that are gone or drained
//	witness      whose guards grant leases beside the metadata nodes
//	rebalance    chunks and VMs that had better be elsewhere
//	give         what hosts may attach, and read of others
//	maintenance  volumes that nobody has attached and that need repair
//	housekeeping copies that volumes want, marks of stores
//	health       whether each volume is healthy, degraded or unavailable
//	census       the cluster in figures
//	warn         what the event log tells of hosts and the pool
package leader

import (
	"cmp"
	"fmt"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Name is who did, in the event log, what the leader does by itself.
const Name = "the metadata leader"

// State is the cluster's state, as far as this node has applied it.
type State interface {
	Read(f func(kv state.KV)) error
}

// Log is the cluster's log. Commit returns what the state machine answered; Unknown
// means that the command may have been done.
type Log interface {
	Commit(cmd *pb.Command) (*pb.Result, error)
}

// Config is what a term begins with. Times are CLOCK_BOOTTIME, here and in all steps.
type Config struct {
	Since   time.Duration // not before the election
	Lease   time.Duration // how long one is; 0: LeaseLength
	Session string        // what the term's own sessions are called, and nobody else's
	State   State
	Log     Log
	Placer  Placer
	// Silent is for how long earlier leaders had not heard hosts; those that are not in it
	// they had. The time without a leader does not count.
	Silent map[string]time.Duration
	// Grantors are asked about hosts with a guard; nil: there are none.
	Grantors Grantors
	Today    func(now time.Duration) int64 // the cluster's time of day, as Unix nanoseconds
}

// Term is what one leader knows by itself. It ends with the term: nothing of an older
// one may be believed. Its methods may be called at the same time.
type Term struct {
	cfg         Config
	leases      *leases
	relocations relocations
	maintenance maintenance
	unclaimed   unclaimed
	gifts       gifts
	session     session
	census      lastCensus
	wanting     uint64 // the last volume that wanted more copies; MoreCopies has it alone

	mu             sync.Mutex               // guards the fields below
	hosts          map[string]*beat         // by name; registered ones only
	quiet          map[string]time.Duration // by host, for how long its guard was not heard, at the last look; short silences are left out
	stopping       map[string]time.Duration // hosts, and when they said that they stop
	growth         map[string]*growth       // by the 16 bytes of a store's id
	heat           map[uint64]*volumeHeat
	heatForgot     time.Duration
	lastUses       map[uint64]*lastUse // by volume
	lastUsesForgot time.Duration
	reported       reported
}

// New begins a term.
func New(cfg Config) *Term {
	cfg.Lease = cmp.Or(cfg.Lease, LeaseLength)
	return &Term{cfg: cfg, leases: newLeases(cfg.Since, cfg.Lease, driftOf(cfg.Lease)), hosts: map[string]*beat{},
		stopping: map[string]time.Duration{}, growth: map[string]*growth{}, heat: map[uint64]*volumeHeat{}, lastUses: map[uint64]*lastUse{}, reported: reported{silent: map[string]int64{}}}
}

// Since is when the term began, or soon after.
func (t *Term) Since() time.Duration { return t.cfg.Since }

// session is the leader's own, like any client's: a new one in every term, and after
// every unknown outcome.
type session struct {
	mu     sync.Mutex // guards the fields below, and lets one command go at a time
	open   bool
	number int
	seq    uint64
}

// do commits a command of the leader's own.
func (t *Term) do(who string, cmd *pb.Command) (*pb.Result, error) {
	s := &t.session
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.open {
		s.number++
		s.seq = 0
		if res, err := t.commit(who, &pb.Command{Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}}); err != nil || res.Status != 0 {
			return res, err
		}
	}
	s.seq++
	cmd.Seq = s.seq
	res, err := t.commit(who, cmd)
	s.open = err == nil && status.Kind(res.Status) != status.Expired // else the number may be used up or not
	return res, err
}

func (t *Term) commit(who string, cmd *pb.Command) (*pb.Result, error) {
	cmd.Session, cmd.Who = fmt.Sprintf("%s-%d", t.cfg.Session, t.session.number), who
	return t.cfg.Log.Commit(cmd)
}

// Note puts what the leader has noticed into the event log.
func (t *Term) Note(n *pb.Note) error {
	res, err := t.note(Name, n)
	if err != nil {
		return err
	}
	return status.New(status.Kind(res.Status), res.Detail)
}

// note puts a sentence into the event log.
func (t *Term) note(who string, n *pb.Note) (*pb.Result, error) {
	return t.do(who, &pb.Command{Op: &pb.Command_Note{Note: n}})
}
