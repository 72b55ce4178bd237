package clusterops

import (
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// lossHosts has one store on each host, with the host's name as its id.
func lossHosts() []*pb.HostState {
	hour := time.Hour.Milliseconds()
	hosts := []*pb.HostState{
		{Host: &pb.Host{Name: "lost"}},
		{Host: &pb.Host{Name: "off"}, LastSeenMs: hour},
		{Host: &pb.Host{Name: "up"}, Up: true},
		{Host: &pb.Host{Name: "drained", Drained: true}, LastSeenMs: hour},
		{Host: &pb.Host{Name: "rebooting", Drained: true}, LastSeenMs: 5000},
		{Host: &pb.Host{Name: "away", Drained: true, AwayUntilUnixNs: 1 << 62}, LastSeenMs: hour},
		{Host: &pb.Host{Name: "unseen", Drained: true}, LastSeenMs: -1},
		{Host: &pb.Host{Name: "logged", Drained: true}, LastSeenMs: -1, ToldUnixNs: 1},
		{Host: &pb.Host{Name: "failed"}, Up: true},
		{Host: &pb.Host{Name: "retired"}, Up: true},
	}
	for _, h := range hosts {
		name := h.Host.Name
		h.Stores = []*pb.StoreState{{Store: &pb.Store{Id: []byte(name), Retired: name == "retired"}, Up: name == "up"}}
	}
	return hosts
}

func lossStores() lostStores { return classifyStores(lossHosts(), "lost") }

func TestHostLossOfOneVolume(t *testing.T) {
	type outSince = map[string]int64
	for name, x := range map[string]struct {
		chunks          []string
		out             outSince
		header, deleted bool
		action, loss    string
	}{
		"in sync elsewhere":     {chunks: []string{"lost off up"}, action: lossRebuild},
		"in sync but offline":   {chunks: []string{"lost off up"}, out: outSince{"up": 1e9}, action: lossWait, loss: "host lost off"},
		"newer but offline":     {chunks: []string{"lost off up"}, out: outSince{"up": 1e9, "off": 2e9}, action: lossWait},
		"older and offline":     {chunks: []string{"lost off up"}, out: outSince{"up": 2e9, "off": 1e9}, action: lossRecover, loss: units.Time(2e9)},
		"two lost hosts":        {chunks: []string{"lost drained up"}, out: outSince{"up": 1e9}, action: lossRecover, loss: "on drained, lost"},
		"drained host reboots":  {chunks: []string{"lost rebooting"}, action: lossWait, loss: "down for 10 minutes"},
		"host in maintenance":   {chunks: []string{"lost away"}, action: lossWait},
		"new leader":            {chunks: []string{"lost unseen"}, action: lossWait},
		"new leader, old event": {chunks: []string{"lost logged"}, action: lossDelete, loss: "replicas on logged:"},
		"deleted, on two hosts": {chunks: []string{"lost drained"}, deleted: true, action: lossDelete, loss: "replicas on drained:"},
		"failed disk":           {chunks: []string{"lost failed up"}, out: outSince{"up": 1e9}, action: lossWait, loss: "store drain 6661696c6564"},
		"failed, drained disk":  {chunks: []string{"lost retired up"}, out: outSince{"up": 1e9}, action: lossRecover, loss: "on lost, retired"},
		"one chunk is lost":     {chunks: []string{"lost", "up"}, action: lossRecover, loss: "I/O errors"},
		"all chunks are lost":   {chunks: []string{"lost", "lost"}, action: lossDelete, loss: "all data"},
		"its keys are lost":     {chunks: []string{"lost", "up"}, header: true, action: lossDelete, loss: "all data"},
		"deleted and is needed": {chunks: []string{"lost", "up"}, deleted: true, action: lossDelete, loss: "undelete"},
	} {
		v := &pb.Volume{ChunkBytes: 1 << 20, ChunkCount: uint64(len(x.chunks))}
		if x.deleted {
			v.DeletedUnixNs = 1
		}
		for _, host := range lossHosts() {
			h := host.Host.Name
			v.Members = append(v.Members, &pb.Member{Store: []byte(h), Host: h, InSync: x.out[h] == 0, OutUnixNs: x.out[h]})
		}
		r, l := &remains{lostStores: lossStores()}, &LostVolume{Action: lossRebuild, v: v}
		for i, hosts := range x.chunks {
			c := &pb.Chunk{Index: uint32(i)}
			if x.header && i == 0 {
				c.Index = uint32(ids.HeaderChunk)
			}
			for h := range strings.FieldsSeq(hosts) {
				c.Stores = append(c.Stores, []byte(h))
			}
			r.add(v, c)
		}
		if r.decide(l); l.Action != x.action || !strings.Contains(l.Loss, x.loss) {
			t.Errorf("%s: %s, losing %q; want %s, with %q", name, l.Action, l.Loss, x.action, x.loss)
		}
	}
}

func TestHostLossStaysWithinWhatWasAccepted(t *testing.T) {
	l := &LostVolume{lostBytes: 4096}
	for report, want := range map[*pb.RecoveryReport]bool{
		{LostBytes: 4096, Copies: []*pb.RecoveryCopy{{Store: []byte("lost")}, {Store: []byte("up"), Reached: true}}}: false,
		{LostBytes: 8192}: true,
		{Copies: []*pb.RecoveryCopy{{Store: []byte("up")}}}: true,
	} {
		if got := l.exceededBy(report, lossStores()); got != want {
			t.Errorf("%v exceeds the accepted loss: %v", report, got)
		}
	}
}
