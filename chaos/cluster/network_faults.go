// This file makes the paths between nodes fail.

package cluster

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/hub"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// breakNetwork injects a fault into the paths between a node and the others.
func (c *Cluster) breakNetwork(a fault.Action, name string) (undo func() error, err error) {
	f := wayOf(a)
	if f == nil {
		return nil, status.Errorf(status.Unsupported, "%v: unsupported fault", a)
	}
	others := slices.DeleteFunc(c.hub.Names(), func(o string) bool { return o == name })
	if a.Do == fault.Cut && a.How == "one" {
		others = others[int(a.At/time.Millisecond)%len(others):][:1]
	}
	if a.Do == fault.Cut && namesOthers(a.How) {
		others = slices.DeleteFunc(others, func(o string) bool { return !isOf(o, a.How) })
	}
	var undos []func()
	for _, o := range others {
		if a.How != "out" {
			undos = append(undos, c.hub.Change(o, name, f))
		}
		if a.How != "in" {
			undos = append(undos, c.hub.Change(name, o, f))
		}
	}
	undo = func() error {
		for _, u := range undos {
			u()
		}
		return nil
	}
	if a.Do == fault.Reset { // long enough for every existing connection to send something
		_ = linux.Sleep(context.Background(), resetFor)
		return nil, undo()
	}
	return undo, nil
}

// namesOthers reports whether a cut's argument names a peer or a kind of peer.
func namesOthers(how string) bool { return !slices.Contains([]string{"", "in", "out", "one"}, how) }

func isOf(node, nameOrKind string) bool {
	return node == nameOrKind || strings.HasPrefix(node, nameOrKind+"-")
}

const resetFor = 300 * time.Millisecond

func wayOf(a fault.Action) func(*hub.Way) {
	switch a.Do {
	case fault.Cut:
		return func(w *hub.Way) { w.Cut = true }
	case fault.Reset:
		return func(w *hub.Way) { w.Reset = true }
	case fault.Drop:
		share, _ := fault.Share(cmp.Or(a.How, "5%"))
		return func(w *hub.Way) { w.Lost = max(w.Lost, share) }
	case fault.Late:
		d, _ := time.ParseDuration(cmp.Or(a.How, "20ms")) // the script parser has validated it
		return func(w *hub.Way) { w.Late += d }
	case fault.Throttle:
		n, _ := fault.Size(cmp.Or(a.How, "2M"))
		return func(w *hub.Way) { w.Rate = n }
	case fault.Narrow:
		n, _ := fault.Size(cmp.Or(a.How, "1400"))
		return func(w *hub.Way) { w.MaxBytes = int(n) }
	}
	return nil
}
