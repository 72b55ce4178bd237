package leader

import (
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// What somebody gives to a host (state/given.go) by a command that goes to the host next:
// the leader remembers it until the volume is attached there, or for a while. Another
// leader does not know of it, and is told when the host has refused (meta/client).

const (
	giveFor  = 2 * time.Minute // an older lease may have to run out first
	maxGiven = 4096            // the oldest goes
)

// gift is a volume, or one of its snapshots, for a host.
type gift struct {
	volume         uint64
	snapshot, host string
}

type gifts struct {
	mu sync.Mutex // guards at
	at map[gift]time.Duration
}

func (g *gifts) add(x gift, now time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.at == nil {
		g.at = map[gift]time.Duration{}
	}
	oldest := x
	for k, at := range g.at {
		if now-at > giveFor {
			delete(g.at, k)
		} else if at < g.at[oldest] || oldest == x {
			oldest = k
		}
	}
	if len(g.at) >= maxGiven {
		delete(g.at, oldest)
	}
	g.at[x] = now
}

func (g *gifts) has(x gift, now time.Duration) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	at, ok := g.at[x]
	return ok && now-at <= giveFor
}

func (g *gifts) drop(x gift) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.at, x)
}

// Give lets a host attach a volume, or show VOLUME@SNAPSHOT, on behalf of a person who may
// do so himself.
func (t *Term) Give(kv state.KV, op *pb.GiveVolume, now time.Duration) error {
	name, snapshot := ids.ParseName(op.Volume)
	v := state.VolumeByName(kv, name)
	if v == nil {
		return state.NoVolume(name)
	}
	if state.HostByName(kv, op.Host) == nil {
		return status.Errorf(status.NotFound, "there is no host %q: `cairn host ls` lists them", op.Host)
	}
	t.gifts.add(gift{v.Id, snapshot, op.Host}, now)
	return nil
}

// PlaceVolume chooses where a volume is served: where it is already, else on the caller's
// machine if that is a host, else by one of its copies. here says which hosts are on that
// machine.
func (t *Term) PlaceVolume(kv state.KV, name string, here func(*pb.Host) bool, now time.Duration) (string, error) {
	name, snapshot := ids.ParseName(name)
	v := state.VolumeByName(kv, name)
	if v == nil {
		return "", state.NoVolume(name)
	}
	if v.HolderHost != "" && !v.Maintenance && !v.Borrowed && snapshot == "" {
		if _, lives := t.host(v.HolderHost, now); lives || v.Client == "" { // else its client outside goes elsewhere
			return v.HolderHost, nil
		}
	}
	var near, up []string
	for _, h := range state.Hosts(kv) {
		if _, lives := t.host(h.Name, now); lives && !state.TakesNothing(h) {
			up = append(up, h.Name)
			if here(h) {
				near = append(near, h.Name)
			}
		}
	}
	withKeys := func(names []string) []string {
		return slices.DeleteFunc(slices.Clone(names), func(host string) bool { return !state.MayOpen(kv, v, host) })
	}
	for _, names := range [][]string{withKeys(near), withKeys(up), near, up} {
		for _, m := range v.Members {
			if m.InSync && slices.Contains(names, m.Host) {
				return m.Host, nil
			}
		}
		if len(names) > 0 {
			return names[int(v.Id%uint64(len(names)))], nil
		}
	}
	return "", status.Errorf(status.Unavailable, "no host is up that could serve volume %s", v.Name)
}

// Placed reports whether a host is where a volume belongs by somebody else's choice.
func (t *Term) Placed(kv state.KV, op *pb.GiveVolume, now time.Duration) bool {
	name, _ := ids.ParseName(op.Volume)
	v := state.VolumeByName(kv, name)
	return v != nil && t.given(kv, op.Host, v, now)
}

// given reports whether a host may attach a volume.
func (t *Term) given(kv state.KV, host string, v *pb.Volume, now time.Duration) bool {
	return state.Given(kv, host, v) || t.gifts.has(gift{v.Id, "", host}, now) || t.maintenance.has(v.Id, host, now)
}

// HostMay refuses a command of a host about what nobody has given to it.
func (t *Term) HostMay(host string, cmd *pb.Command, now time.Duration) error {
	var bad error
	err := t.cfg.State.Read(func(kv state.KV) {
		bad = state.HostMay(kv, host, cmd, func(host string, v *pb.Volume) bool { return t.given(kv, host, v, now) })
	})
	if err != nil {
		return err
	}
	return bad
}

// Reads lists what a host may read of volumes that do not change any more, when it asks
// about v: what v reads through, and the snapshots that it may show.
func (t *Term) Reads(kv state.KV, host string, v *pb.Volume, now time.Duration) (out []*pb.Grant) {
	if t.given(kv, host, v, now) {
		return append(state.Reads(kv, v), state.ReadsSnapshot(kv, v, "")...)
	}
	for _, l := range v.Layers {
		if l.Name != "" && t.gifts.has(gift{v.Id, l.Name, host}, now) {
			out = append(out, state.ReadsSnapshot(kv, v, l.Name)...)
		}
	}
	return out
}
