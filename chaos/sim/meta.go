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

// meta is the metadata service: one committed log applied to the production
// state machine, and a leader that may be another one, or none, at any time.
// What a leader has proposed and not committed when it falls is carried over by
// the next one up to some entry, and lost behind it.
type meta struct {
	w       *world
	kv      *state.Mem
	log     []*pb.Command // committed; for the followers that check it at the end
	base    *state.Mem    // the state before the log
	backups []*state.Mem  // of earlier moments, for MetaRestore
	placer  leader.Placer
	leader  *term // nil: none
	terms   int
	pending []*proposal // not committed; in log order
	agents  []*agent    // hosts' own clients, by host
	calls   int         // of all clients, not answered
	sent    int         // requests under way, of processes that were killed too
}

// term is one leader: what it knows by itself ends with it.
type term struct {
	*leader.Term
	m     *meta
	clock clock

	balances bool // its step under way is Rebalance
}

func (l *term) now() time.Duration { return l.clock.at(l.m.w.now) }

// Read implements leader.State.
func (l *term) Read(f func(kv state.KV)) error {
	f(l.m.kv)
	return nil
}

// proposal is a command on its way into the log.
type proposal struct {
	cmd *pb.Command
	// done hears the result, or nil when the outcome is unknown to the leader
	// that proposed it.
	done func(*pb.Result)
}

func newMeta(w *world) *meta {
	m := &meta{w: w, kv: state.NewMem(), base: state.NewMem(), placer: driver.New()}
	m.apply(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Audit: true, Format: state.Format}}})
	m.elect()
	return m
}

func (m *meta) hash() uint64 { return state.HashAll(m.kv) }

// idle: nobody waits for an answer, and nothing that somebody has asked is yet to
// arrive or to be committed.
func (m *meta) idle() bool { return m.calls == 0 && m.sent == 0 && len(m.pending) == 0 }

// elect begins a term; the time is not before the election.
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
}

// fall ends the leader's term. The first so many of what it has proposed are in
// the log, whatever their clients hear.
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

// do has the leader prepare a command, commit it and finish it. reply is called once, in
// the service's process.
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

// propose puts a command into the log; it is committed after a while, if the
// leader lasts.
func (m *meta) propose(l *term, cmd *pb.Command, prepared leader.Prepared, reply func(*pb.Result)) {
	unknown := &pb.Result{Status: uint32(status.Unknown), Detail: errUnknown.Error()}
	cmd.TimeUnixNs, cmd.ClockNs = int64(l.now()), int64(m.w.now)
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
	m.w.after(m.w.span(300*time.Microsecond, 4*time.Millisecond), func() { m.commit(p) })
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
	res := state.Apply(m.kv, cmd)
	m.w.note("meta", "commit", func() string { return describe(cmd, res) }, cmd.Seq, uint64(res.Status))
	m.w.check.committed(cmd, res)
	return res
}

// waitUntil waits for a moment of the leader's clock; when its term ends first,
// or the wait is longer than a call may take, it is in vain.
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

// renew brings a host's heartbeat: the time, then the leadership, then the grant.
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
			if n.host == req.Host && n.up() {
				req.Usage = []*pb.StoreUsage{n.usage()}
			}
		}
		if rep, err := l.Renew(req, now); err == nil {
			reply(rep)
		}
	})
}

// volume is the volume as the state machine has it now; checkers and fairness
// look here, the cluster's own parts ask.
func (m *meta) volume() *pb.Volume { return state.VolumeByName(m.kv, volumeName) }

func (m *meta) chunks() []*pb.Chunk { return state.Chunks(m.kv, m.volume().GetId()) }

// member is what the volume's committed state says of a store; nil: it is no member.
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
	out += fmt.Sprintf("%d calls unanswered, epoch %d held by %q, revision %d:", m.calls, v.GetEpoch(), v.GetHolderSession(), v.GetRevision())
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
