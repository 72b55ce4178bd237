package volume_test

import (
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// line is one message of a transcript, with its reply.
type line struct {
	at     time.Duration
	from   string
	to     []string
	text   string
	answer string // "": none yet; "-": none is expected
	told   bool
}

func (s *stage) say(from, to, text string) *line {
	l := &line{at: s.now, from: from, to: []string{to}, text: text}
	s.lines = append(s.lines, l)
	return l
}

// answered records a store's reply next to its request, or on its own line if the request was
// already printed.
func (s *stage) answered(c *conn, r *wire.Reply) {
	l := c.asked[r.ID]
	delete(c.asked, r.ID)
	if l.told {
		l = s.say(c.n.name, c.g.host, "at last, to "+l.text)
	}
	l.answer = reply(r)
}

// tellState records changes in a gateway's view of the volume.
func (g *gateway) tellState() {
	in := g.e.Info()
	now := in.State.String()
	if in.State == volume.Ended {
		now += ": " + in.Why
	} else {
		byState := map[string][]string{}
		for _, r := range in.Replicas {
			st := r.State
			if st == "lost" {
				st = "not reached"
			}
			byState[st] = append(byState[st], g.s.servers[g.s.serverAt(r.Store)].name)
		}
		for _, st := range []string{"in-sync", "not reached", "out", "joining"} {
			if len(byState[st]) > 0 {
				now += fmt.Sprintf(", %s %s", short(byState[st]), st)
			}
		}
		if in.State != volume.Attaching {
			now += fmt.Sprintf(", durable up to %s", in.Durable)
		}
	}
	if now != g.state {
		g.state = now
		for _, l := range g.s.lines { // print only the last state of each instant
			l.told = l.told || l.at == g.s.now && l.from == g.host && len(l.to) == 0
		}
		g.s.lines = append(g.s.lines, &line{at: g.s.now, from: g.host, text: now, answer: "-"})
	}
}

// told formats the lines since the last command. Simultaneous lines that differ only in their
// recipient are combined.
func (s *stage) told() string {
	var out strings.Builder
	for i, l := range s.lines {
		if l.told {
			continue
		}
		for _, o := range s.lines[i+1:] {
			if o.at == l.at && o.from == l.from && o.text == l.text && o.answer == l.answer && len(l.to) > 0 {
				l.to, o.told = append(l.to, o.to...), true
			}
		}
		l.told = true
		who, text := l.from+" = ", l.text
		if len(l.to) > 0 {
			who = l.from + " → " + short(l.to)
		}
		switch l.answer {
		case "":
			text += " → no answer"
		case "-":
		default:
			text += " → " + l.answer
		}
		fmt.Fprintf(&out, "%7.1f ms  %s%s %s\n", float64(l.at-s.began)/float64(time.Millisecond), who, strings.Repeat(" ", max(0, 20-utf8.RuneCountInString(who))), text)
	}
	s.lines = nil
	return out.String()
}

// short abbreviates store-1, store-2 as store-1,2.
func short(names []string) string {
	out := names[0]
	for _, n := range names[1:] {
		out += "," + strings.TrimPrefix(n, "store-")
	}
	return out
}

// request describes a request to a store.
func request(q *wire.Request) string {
	switch q.Kind {
	case wire.Seal:
		return fmt.Sprintf("seal epoch %d", q.Epoch)
	case wire.Write:
		return fmt.Sprintf("write %s to block %d%s as version %s", letters(q.Data), q.Block, layer(q.Layer), q.Version)
	case wire.Read:
		text := fmt.Sprintf("read block %d%s", q.Block, layer(q.Layer))
		for _, l := range q.Chain {
			text += fmt.Sprintf(", else of layer %d", l)
		}
		return text
	case wire.Newer:
		return fmt.Sprintf("list what is newer than %s", q.Version)
	case wire.Flush:
		if q.Flags&wire.FlagNoSync != 0 {
			return fmt.Sprintf("all have everything up to %s", q.Durable)
		}
		return fmt.Sprintf("flush; all have everything up to %s", q.Durable)
	case wire.Settle:
		return fmt.Sprintf("settle at %s", q.Durable)
	case wire.Install:
		return "install " + entries(q.Entries)
	case wire.Damaged:
		return "list damaged blocks"
	case wire.Digest:
		return fmt.Sprintf("digest what is older than %s", q.Limit)
	case wire.List:
		return fmt.Sprintf("list blocks %d to %d", q.Block, uint32(q.Block)+q.Count-1)
	}
	return q.Kind.String()
}

func layer(l ids.LayerID) string {
	if l == 0 {
		return ""
	}
	return fmt.Sprintf(" of layer %d", l)
}

// reply describes a store's reply.
func reply(r *wire.Reply) string {
	switch {
	case r.Status != status.OK:
		return r.Status.String() + ": " + r.Detail
	case r.Kind == wire.Seal && r.Version > 0:
		return fmt.Sprintf("ok, it holds versions up to %s", r.Version)
	case r.Kind == wire.Read:
		return letters(r.Data)
	case r.Kind == wire.Newer || r.Kind == wire.List || r.Kind == wire.Damaged:
		return entries(r.Entries)
	case r.Kind == wire.Digest:
		return fmt.Sprintf("%04x", uint16(r.Digests[0]))
	}
	return "ok"
}

func entries(es []wire.Entry) string {
	var out []string
	for _, e := range es {
		what := [...]string{"nothing", "data of ", "zeros of ", "poison of "}[e.Kind]
		if e.Kind != wire.EntryHole {
			what += e.Version.String()
		}
		out = append(out, fmt.Sprintf("block %d%s: %s", e.Block, layer(e.Layer), what))
	}
	if len(out) == 0 {
		return "nothing"
	}
	return strings.Join(out, ", ")
}

// command describes a metadata command.
func command(cmd *pb.Command) string {
	switch op := cmd.Op.(type) {
	case *pb.Command_Allocate:
		return fmt.Sprintf("allocate chunk %d", op.Allocate.Indices[0])
	case *pb.Command_ChangeMembers:
		ch := op.ChangeMembers.Changes[0]
		what := fmt.Sprintf("at revision %d", ch.Revision)
		for _, x := range ch.Exclude {
			what += fmt.Sprintf(" exclude store-%d", x[0])
		}
		if len(ch.Add) > 0 {
			what += fmt.Sprintf(" add store-%d", ch.Add[0])
		}
		return what
	case *pb.Command_HandOver:
		return fmt.Sprintf("give v to %s", op.HandOver.Host)
	case *pb.Command_PrepareSnapshot:
		return "prepare the next layer"
	case *pb.Command_NameSnapshots:
		return fmt.Sprintf("layer %d is snapshot %s", op.NameSnapshots.Cuts[0].Layer, op.NameSnapshots.Name)
	}
	return "detach"
}

// result describes metadata's reply.
func result(cmd *pb.Command, res *pb.Result) string {
	switch {
	case res.Status != 0:
		return status.Kind(res.Status).String() + ": " + res.Detail
	case cmd.GetChangeMembers() != nil:
		m := res.Members[0]
		if m.Status != 0 {
			return status.Kind(m.Status).String() + ": " + m.Detail
		}
		return fmt.Sprintf("revision %d", m.Revision)
	case cmd.GetPrepareSnapshot() != nil:
		return fmt.Sprintf("layer %d", res.Volume.Top)
	case cmd.GetHandOver() != nil:
		return fmt.Sprintf("epoch %d", res.Volume.Epoch)
	}
	return "ok"
}

func membersOf(v *pb.Volume) string {
	var in, out []string
	for _, m := range v.Members {
		if name := fmt.Sprintf("store-%d", m.Store[0]); m.InSync {
			in = append(in, name)
		} else {
			out = append(out, name)
		}
	}
	switch {
	case len(in) == 0:
		return "no members yet"
	case len(out) == 0:
		return short(in) + " in sync"
	}
	return short(in) + " in sync, " + short(out) + " out"
}

// statusOf is a result's status as an error.
func statusOf(res *pb.Result) error { return status.New(status.Kind(res.Status), res.Detail) }

// word returns the i-th word, or a default.
func word(words []string, i int, other string) string {
	if i < len(words) {
		return words[i]
	}
	return other
}

func letters(b []byte) string {
	if len(b) == 0 || strings.Trim(string(b[:1]), "\x00") == "" {
		return "zeros"
	}
	return string(b[:1])
}
