package sim

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement/driver"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const volumeName = "v"

// meta is the metadata service: one committed log applied to the production state machine, and a
// leader that may change or be absent at any time. When a leader fails, its successor keeps a
// prefix of the uncommitted proposals, and the rest are lost.
type meta struct {
	w       *world
	kv      *state.Mem
	log     []*pb.Command // committed entries, which checker.followers replays at the end
	base    *state.Mem    // the state before the log
	backups []*state.Mem  // earlier states, for MetaRestore and SystemRevert
	lost    *state.Mem    // the state that a restore or a revert has replaced
	placer  leader.Placer
	leader  *term // nil if there is no leader
	terms   int
	pending []*proposal // not committed; in log order
	agents  []*agent    // the store processes' clients, one per host
	calls   int         // pending calls of all clients
	sent    int         // requests in transit, including those of killed processes
}

// term is one leader. Its in-memory state is lost when the term ends.
type term struct {
	*leader.Term
	m     *meta
	clock clock

	balances     bool          // the current step is Rebalance
	stalledUntil time.Duration // its system disk takes no log entry before this time
}

func (l *term) now() time.Duration { return l.clock.at(l.m.w.now) }

// Read implements leader.State.
func (l *term) Read(f func(kv state.KV)) error {
	f(l.m.kv)
	return nil
}

// proposal is a command that is not committed yet.
type proposal struct {
	cmd *pb.Command
	// done receives the result, or nil if the proposing leader does not learn the outcome.
	done func(*pb.Result)
}

func newMeta(w *world) *meta {
	m := &meta{w: w, kv: state.NewMem(), base: state.NewMem(), placer: driver.New()}
	m.apply(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Audit: true, Format: state.Format}}})
	m.elect()
	return m
}

func (m *meta) hash() uint64 { return state.HashAll(m.kv) }

// idle reports whether no client is waiting and no request is in transit or uncommitted.
func (m *meta) idle() bool { return m.calls == 0 && m.sent == 0 && len(m.pending) == 0 }

// elect starts a new term, timed from no earlier than the election.
func (m *meta) elect() {
	m.terms++
	l := &term{m: m, clock: newClock(m.w)}
	l.Term = leader.New(leader.Config{Since: l.now(), Session: fmt.Sprint("leader-", m.terms), State: l, Log: l, Placer: m.placer,
		Today: func(time.Duration) int64 { return int64(m.w.now) }})
	m.leader = l
	m.w.note("meta", "elected", func() string { return fmt.Sprintf("term %d", m.terms) }, uint64(m.terms))
	if m.w.vms != nil {
		m.w.spawn(m.w.after, l.steps)
	}
	if m.w.tasks != nil {
		m.w.spawn(m.w.after, l.assignTasks)
	}
	if m.w.shape.healing != nil {
		m.w.spawn(m.w.after, l.keepRedundancy)
	}
}

// fall ends the leader's term. A random prefix of its proposals is committed, although their
// clients get an unknown outcome.
func (m *meta) fall() {
	if m.leader == nil {
		return
	}
	kept := m.w.rng.IntN(len(m.pending) + 1)
	m.w.note("meta", "leader falls", func() string { return fmt.Sprintf("%d of %d proposals survive", kept, len(m.pending)) }, uint64(kept))
	m.leader = nil
	pending := m.pending
	m.pending = nil
	for i, p := range pending {
		if i < kept {
			m.apply(p.cmd)
		}
		p.done(nil)
	}
}

// do has the leader prepare, commit and finish a command. It calls reply once, on the service's
// side.
func (m *meta) do(cmd *pb.Command, reply func(*pb.Result)) {
	l := m.leader
	if l == nil {
		reply(refused(status.Errorf(status.Unavailable, "no leader")))
		return
	}
	cmd = proto.Clone(cmd).(*pb.Command)
	p, err := l.Prepare(cmd, l.now())
	if err != nil {
		reply(refused(err))
		return
	}
	m.waitUntil(l, p.After, func() { m.propose(l, cmd, p, reply) }, func() {
		reply(refused(status.Errorf(status.Unavailable, "the leader changed")))
	})
}

func refused(err error) *pb.Result {
	return &pb.Result{Status: uint32(status.Of(err)), Detail: err.Error(), Refused: true}
}

var errUnknown = status.Errorf(status.Unknown, "leadership lost")

// propose appends a command to the log. It is committed after a delay if the leader survives.
func (m *meta) propose(l *term, cmd *pb.Command, prepared leader.Prepared, reply func(*pb.Result)) {
	unknown := &pb.Result{Status: uint32(status.Unknown), Detail: errUnknown.Error()}
	cmd.TimeUnixNs, cmd.ClockNs, cmd.LeaderRun = int64(l.now()), int64(m.w.now), uint64(m.terms)
	p := &proposal{cmd: cmd}
	p.done = func(res *pb.Result) {
		switch {
		case res == nil:
			reply(unknown)
		case res.Status != 0:
			reply(res)
		default:
			end := l.Committed(cmd, prepared, res, l.now())
			m.waitUntil(l, end, func() { reply(res) }, func() { reply(unknown) })
		}
	}
	m.pending = append(m.pending, p)
	m.w.after(m.w.span(300*time.Microsecond, 4*time.Millisecond)+max(l.stalledUntil-m.w.now, 0), func() { m.commit(p) })
}

// commit commits everything up to p.
func (m *meta) commit(p *proposal) {
	at := slices.Index(m.pending, p)
	if at < 0 {
		return
	}
	ready := m.pending[: at+1 : at+1]
	m.pending = m.pending[at+1:]
	for _, o := range ready {
		o.done(m.apply(o.cmd))
	}
}

// apply is the log's next entry, on the production state machine.
func (m *meta) apply(cmd *pb.Command) *pb.Result {
	m.log = append(m.log, cmd)
	if m.w.tasks != nil {
		defer m.w.tasks.applying(cmd)()
	}
	res := state.Apply(m.kv, cmd)
	m.w.note("meta", "commit", func() string { return describe(cmd, res) }, cmd.Seq, uint64(res.Status))
	m.w.check.committed(cmd, res)
	return res
}

// waitUntil calls then when the leader's clock reaches end. If the term ends first, it calls vain
// instead.
func (m *meta) waitUntil(l *term, end time.Duration, then, vain func()) {
	switch {
	case m.leader != l:
		vain()
	case l.now() >= end:
		then()
	default:
		step := min(l.clock.until(end, m.w.now), 50*time.Millisecond)
		m.w.after(step, func() { m.waitUntil(l, end, then, vain) })
	}
}

// renew delivers a host's heartbeat. The leader reads its clock first, then confirms its
// leadership, then grants the leases.
func (m *meta) renew(req *pb.RenewRequest, reply func(*pb.RenewReply)) {
	l := m.leader
	if l == nil {
		return
	}
	now := l.now()
	m.w.after(m.w.span(200*time.Microsecond, 3*time.Millisecond), func() {
		if m.leader != l {
			return
		}
		for _, n := range m.w.nodes {
			if n.host == req.Host && n.up() && m.w.healing == nil {
				req.Usage = []*pb.StoreUsage{n.usage()}
			}
		}
		if rep, err := l.Renew(req, now); err == nil {
			reply(rep)
		}
	})
}

// volume returns the volume's committed state. Only the checkers and the fairness rules may read it
// directly; simulated components must query the service.
func (m *meta) volume() *pb.Volume { return state.VolumeByName(m.kv, volumeName) }

func (m *meta) chunks() []*pb.Chunk { return state.Chunks(m.kv, m.volume().GetId()) }

// member returns a store's committed membership in the volume, or nil if it is not a member.
func (m *meta) member(n *node) *pb.Member {
	for _, mem := range m.volume().GetMembers() {
		if bytes.Equal(mem.Store, n.id[:]) {
			return mem
		}
	}
	return nil
}

func (m *meta) picture() string {
	out := "metadata: "
	if m.leader == nil {
		out += "no leader, "
	}
	v := m.volume()
	out += fmt.Sprintf("%d calls pending, epoch %d held by %q, revision %d:", m.calls, v.GetEpoch(), v.GetHolderSession(), v.GetRevision())
	for _, mem := range v.GetMembers() {
		out += fmt.Sprintf(" %s=%v", mem.Host, mem.InSync)
	}
	return out
}

func describe(cmd *pb.Command, res *pb.Result) string {
	out := fmt.Sprintf("%s %d %v", cmd.Session, cmd.Seq, cmd.Op)
	if c := cmd.GetChangeMembers(); c != nil {
		out = fmt.Sprintf("%s %d change", cmd.Session, cmd.Seq)
		for _, ch := range c.Changes {
			out += fmt.Sprintf(" at %d.%d exclude %x add %x", ch.Epoch, ch.Revision, firstBytes(ch.Exclude...), firstBytes(ch.Add))
		}
		for _, r := range res.Members {
			out += fmt.Sprintf(" → %s, revision %d", status.Kind(r.Status), r.Revision)
		}
	}
	return out + " → " + status.Kind(res.Status).String() + " " + res.Detail
}

func firstBytes(bs ...[]byte) []byte {
	var out []byte
	for _, b := range bs {
		if len(b) > 0 {
			out = append(out, b[0])
		}
	}
	return out
}
