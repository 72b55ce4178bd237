package volume_test

import (
	"bytes"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// redialEvery is the retry interval for an unreachable store.
const redialEvery = 500 * time.Millisecond

// gateway performs the actions of one host's engine, as chunk/gateway does.
type gateway struct {
	s      *stage
	host   string
	life   int            // counts restarts of its process
	e      *volume.Engine // nil: no volume attached
	epoch  uint32
	wanted map[int]bool // replicas that the engine wants a connection to
	conns  map[int]*conn
	gen    uint64 // of the newest connection
	state  string // as last printed
	onCut  func(volume.FreezeNews)
}

// attach makes g the volume's writer. Any previous writer's lease is taken to have expired.
func (s *stage) attach(g *gateway) {
	l := s.say(g.host, "metadata", "attach v")
	at := &pb.Attach{Volume: "v", Host: g.host, Session: g.host, Takeover: s.volume().HolderSession != g.host}
	s.after(decision, func() {
		res := s.must(&pb.Command{Op: &pb.Command_Attach{Attach: at}})
		l.answer = "epoch " + strconv.Itoa(int(res.Volume.Epoch)) + ", " + membersOf(res.Volume)
		g.begin(res)
	})
}

func (g *gateway) begin(res *pb.Result) {
	g.life++
	g.wanted, g.conns, g.state = map[int]bool{}, map[int]*conn{}, ""
	g.epoch = res.Volume.Epoch
	var out volume.Out
	e, err := volume.New(g.s.now, volume.Config{Host: g.host, Volume: res.Volume, Chunks: res.Chunks, Budget: &g.s.copies}, &out)
	if err != nil {
		g.s.t.Fatal(err)
	}
	g.e = e
	g.after(&out)
	g.tick(g.life)
}

// tick advances the engine's time, and renews its lease while it holds the epoch.
func (g *gateway) tick(life int) {
	if g.life != life || g.e.State() == volume.Ended {
		return
	}
	if g.s.volume().Epoch == g.epoch {
		g.step(&volume.Lease{Until: g.s.now + time.Second})
	}
	g.step(&volume.Tick{})
	g.s.schedule(event{at: g.s.now + tickEvery, do: func() { g.tick(life) }, tick: true})
}

// kill ends the process. Requests that have not reached a store yet are lost.
func (g *gateway) kill() {
	for _, c := range g.conns {
		c.ended = true
		c.n.conns = slices.DeleteFunc(c.n.conns, func(o *conn) bool { return o == c })
	}
	g.life++
	g.e, g.conns = nil, nil
}

func (g *gateway) step(ev volume.Event) {
	if g.e != nil {
		var out volume.Out
		g.e.Step(g.s.now, ev, &out)
		g.after(&out)
	}
}

// after performs the actions of a step.
func (g *gateway) after(out *volume.Out) {
	g.tellState()
	for _, l := range out.Links {
		if c := g.conns[l.Replica]; c != nil {
			c.ended = true
			delete(g.conns, l.Replica)
		}
		if g.wanted[l.Replica] = l.Open; l.Open {
			g.dial(l.Replica)
		}
	}
	for _, n := range out.Freezes {
		g.onCut(n)
	}
	out.Prepare()
	for _, send := range out.Sends {
		c := g.conns[send.Replica]
		if c == nil || c.ended || c.gen != send.Gen {
			continue
		}
		q := *send.Req
		q.Sums, q.Entries, q.Data, q.Into = slices.Clone(q.Sums), slices.Clone(q.Entries), bytes.Clone(q.Data), nil
		c.asked[q.ID] = g.s.say(g.host, c.n.name, request(&q))
		g.s.after(hop, func() { c.n.arrive(c, &q) })
	}
	for _, m := range out.Meta {
		g.ask(m)
	}
	for _, d := range out.Done {
		d.Op.User.(func(status.Kind))(d.Status)
	}
}

// dial connects to a replica's store, retrying later if the store is not running.
func (g *gateway) dial(replica int) {
	life, n := g.life, g.s.servers[g.s.serverAt(g.e.Replica(replica).Store)]
	up := func() bool { return g.life == life && g.wanted[replica] && g.conns[replica] == nil }
	if c := g.conns[replica]; c != nil && c.ended {
		delete(g.conns, replica)
	}
	g.s.after(hop, func() {
		switch {
		case !up():
		case n.store != nil && !n.frozen:
			g.gen++
			c := &conn{g: g, n: n, replica: replica, gen: g.gen, asked: map[uint64]*line{}}
			g.conns[replica], n.conns = c, append(n.conns, c)
			g.step(&volume.Up{Replica: replica, Gen: c.gen})
		default:
			g.step(&volume.Lost{Replica: replica, Why: "cannot be reached"})
			g.s.schedule(event{at: g.s.now + redialEvery, tick: true, do: func() {
				if up() {
					g.dial(replica)
				}
			}})
		}
	})
}

func (s *stage) serverAt(id ids.StoreID) int {
	return slices.IndexFunc(s.servers, func(n *server) bool { return n.id == id })
}

// ask executes a metadata call.
func (g *gateway) ask(m *volume.MetaCall) {
	cmd := &pb.Command{}
	switch {
	case m.Look:
		g.s.after(decision, func() {
			g.refresh()
			g.step(&volume.MetaDone{Call: m})
		})
		return
	case m.Allocate != nil: // the leader chooses the stores
		a := proto.Clone(m.Allocate).(*pb.Allocate)
		for _, i := range a.Indices {
			c := &pb.Chunk{Index: i}
			for _, n := range g.s.servers {
				c.Stores = append(c.Stores, n.id[:])
			}
			a.Chunks = append(a.Chunks, c)
		}
		cmd.Op = &pb.Command_Allocate{Allocate: a}
	case m.Change != nil:
		cmd.Op = &pb.Command_ChangeMembers{ChangeMembers: m.Change}
	case m.Prune != nil:
		cmd.Op = &pb.Command_PruneLayer{PruneLayer: m.Prune}
	case m.HandOver != nil:
		cmd.Op = &pb.Command_HandOver{HandOver: m.HandOver}
	case m.Detach != nil:
		cmd.Op = &pb.Command_Detach{Detach: m.Detach}
	default:
		g.s.t.Fatalf("no story has %+v yet", m)
	}
	l := g.s.say(g.host, "metadata", command(cmd))
	g.s.after(decision, func() {
		res := g.s.decide(cmd)
		l.answer = result(cmd, res)
		g.step(&volume.MetaDone{Call: m, Result: res, Err: statusOf(res)})
		if m.HandOver != nil && res.Status == 0 {
			to := g.s.gate(m.HandOver.Host)
			g.s.say(g.host, to.host, l.answer+" is yours").answer = "-"
			g.s.after(hop, func() { to.begin(res) })
		}
	})
}

func (g *gateway) refresh() {
	v := g.s.volume()
	g.step(&volume.Refresh{Volume: state.Leaving(g.s.kv, v), Map: volume.MapOf(state.Chunks(g.s.kv, v.Id))})
}

// client submits an operation on one block.
func (s *stage) client(g *gateway, what string, args []string) {
	o := &volume.Op{Kind: volume.OpFlush}
	if what != "flush" {
		block, err := strconv.Atoi(word(args, 0, ""))
		if err != nil {
			s.t.Fatalf("%s %q: which block?", what, args)
		}
		o.Off, o.Len, o.Data = uint64(block)*ids.BlockSize, ids.BlockSize, make([]byte, ids.BlockSize)
	}
	switch what {
	case "write":
		o.Kind, o.Data = volume.OpWrite, bytes.Repeat([]byte(word(args, 1, "?")), ids.BlockSize)
	case "read":
		o.Kind = volume.OpRead
	}
	life := g.life
	o.User = func(k status.Kind) {
		if g.life != life {
			return
		}
		text := k.String()
		if what == "read" && k == status.OK {
			text = letters(o.Data)
		}
		s.say(g.host, "client", what+": "+text).answer = "-"
	}
	g.step(&volume.Submit{Ops: []*volume.Op{o}})
}

// handOver hands the volume from one gateway to another.
func (s *stage) handOver(from, to *gateway) {
	from.step(&volume.HandOver{Host: to.host, Session: to.host})
}

// snapshot takes a snapshot in the same steps as the command line: prepare, freeze, name. A write
// may arrive during the freeze.
func (s *stage) snapshot(g *gateway, name string, meanwhile []string) {
	v := s.volume()
	s.command(g.host, &pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: v.Id, Epoch: g.epoch, Current: uint32(g.e.Top())}}}, func(res *pb.Result) {
		cut := &volume.Freeze{Volume: res.Volume, Until: s.now + time.Second}
		var held volume.FreezeNews
		g.onCut = func(n volume.FreezeNews) {
			switch n.State {
			case volume.FreezeHeld:
				held = n
				s.say(g.host, "admin", "layer "+strconv.Itoa(int(n.Layer))+" is complete, writes wait").answer = "-"
				if len(meanwhile) > 0 {
					s.say("client", g.host, "write "+meanwhile[1]+" to block "+meanwhile[0]).answer = "-"
					s.client(g, "write", meanwhile)
				}
				s.after(hop, func() { g.step(&volume.Release{Freeze: cut}) })
			case volume.FreezeReleased:
				s.say(g.host, "admin", "writes go on").answer = "-"
				cuts := []*pb.Cut{{VolumeId: v.Id, Layer: uint32(held.Layer), SizeBytes: held.Size}}
				s.command("admin", &pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: name, Cuts: cuts}}}, func(*pb.Result) {})
			default:
				s.say(g.host, "admin", "given up: "+n.Why).answer = "-"
			}
		}
		g.step(cut)
	})
}

// command executes a metadata command that must succeed.
func (s *stage) command(who string, cmd *pb.Command, then func(*pb.Result)) {
	l := s.say(who, "metadata", command(cmd))
	s.after(decision, func() {
		res := s.must(cmd)
		l.answer = result(cmd, res)
		then(res)
	})
}
