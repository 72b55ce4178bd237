// Package leader makes the decisions of the metadata leader: which host may serve a volume's reads,
// where replicas and VMs are placed, when VMs fail over, how healthy each volume is, and which
// changes of hosts and pool usage are logged as events.
//
// A [Term] holds the in-memory state of one leadership term. Its methods take the current time as
// an argument, read the replicated state through [State] and commit commands through [Log].
// Placement algorithms are behind the [Placer] interface.
//
// The package has no goroutines, timers or network access, and is deterministic. Package
// meta/server drives it from a Raft node, and chaos/sim drives it in virtual time.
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

// Name is the user name in the event log for the leader's own actions. It is stored and compared,
// so it must not change.
const Name = state.LeaderName

// State gives access to the cluster's state, as far as this node has applied it.
type State interface {
	Read(f func(kv state.KV)) error
}

// Log is the cluster's replicated log. Commit returns the state machine's result. An Unknown error
// means that the command may have been applied.
type Log interface {
	Commit(cmd *pb.Command) (*pb.Result, error)
}

// Config configures a term. All times in this package are CLOCK_BOOTTIME.
type Config struct {
	Since   time.Duration // start of the term; not before the election
	Lease   time.Duration // lease duration; 0: LeaseLength
	Session string        // unique prefix for the term's own session names
	State   State
	Log     Log
	Placer  Placer
	// Silent is how long earlier leaders had not heard from each host. Absent hosts were not
	// silent. Time without a leader does not count.
	Silent map[string]time.Duration
	// Grantors is consulted about hosts with a fencing agent. It may be nil.
	Grantors Grantors
	Today    func(now time.Duration) int64 // the cluster's wall-clock time, in Unix nanoseconds
}

// Term is the in-memory state of one leadership term. Nothing carries over from an earlier term,
// because it may be stale. Term is safe for concurrent use.
type Term struct {
	cfg         Config
	leases      *leases
	relocations relocations
	follower    follower
	attempts    attempts
	maintenance maintenance
	unclaimed   unclaimed
	assignments assignments
	tasks       taskTracker
	session     session
	passes      policyPasses
	census      lastCensus
	paces       paces
	rebuilds    rebuildProgress
	removed     removedVolumes
	thick       thickShares
	wanting     uint64 // cursor of MoreCopies, which is its only user

	downSince map[string]time.Duration // by 16-byte store id; Outages is its only user

	exports map[state.Export]time.Duration // since when each lease is unchanged; ExpireExports is its only user

	mu         sync.Mutex               // guards the fields below
	hosts      map[string]*beat         // by name; registered hosts only
	quiet      map[string]time.Duration // how long each host's fencing agent was silent at the last poll; omits short silences
	stopping   map[string]shutdown      // by host
	asking     map[string]asking        // by VM
	growth     map[string]*growth       // by 16-byte store id
	heat       map[uint64]*volumeHeat
	heatForgot time.Duration
	lastUses   map[uint64]*lastUse // by volume
	reported   reported
}

// New begins a term.
func New(cfg Config) *Term {
	cfg.Lease = cmp.Or(cfg.Lease, LeaseLength)
	return &Term{cfg: cfg, leases: newLeases(cfg.Since, cfg.Lease, driftOf(cfg.Lease)), hosts: map[string]*beat{},
		stopping: map[string]shutdown{}, growth: map[string]*growth{}, heat: map[uint64]*volumeHeat{}, lastUses: map[uint64]*lastUse{}, reported: reported{silent: map[string]int64{}}}
}

// Since returns the start of the term, or a time shortly after it.
func (t *Term) Since() time.Duration { return t.cfg.Since }

// session is the leader's own client session. A new one is opened in every term, and after every
// unknown outcome.
type session struct {
	mu     sync.Mutex // guards the fields below, and serializes commands
	open   bool
	number int
	seq    uint64
}

// do commits one of the leader's own commands.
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
	s.open = err == nil && status.Kind(res.Status) != status.Expired // otherwise it is unknown whether the sequence number was used
	return res, err
}

func (t *Term) commit(who string, cmd *pb.Command) (*pb.Result, error) {
	cmd.Session, cmd.Who = fmt.Sprintf("%s-%d", t.cfg.Session, t.session.number), who
	return t.cfg.Log.Commit(cmd)
}

// Note adds an observation of the leader to the event log.
func (t *Term) Note(n *pb.Note) error {
	res, err := t.note(Name, n)
	if err != nil {
		return err
	}
	return status.New(status.Kind(res.Status), res.Detail)
}

// note adds an event to the log under the given user name.
func (t *Term) note(who string, n *pb.Note) (*pb.Result, error) {
	return t.do(who, &pb.Command{Op: &pb.Command_Note{Note: n}})
}
