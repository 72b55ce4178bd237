package notify

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
)

// watch runs with the findings that package health derives.
func (r *rig) watch(d time.Duration, w *health.Cluster) *rig {
	r.hosts, r.meta = w.Hosts, w.Meta
	return r.run(d, slices.DeleteFunc(health.Findings(w, r.now), func(f health.Finding) bool { return f.Code == "no-hosts" })...)
}

func (r *rig) wantText(text string) {
	r.Helper()
	if body := r.sent[len(r.sent)-1].Body(); !strings.Contains(body, text) {
		r.Fatalf("no %q in %s", text, body)
	}
}

func critical(code, volume, cause string) health.Finding {
	return health.Finding{Code: code, Severity: health.Critical, Object: "volumes/" + volume, Cause: cause}
}

func TestExpiryIsWorse(t *testing.T) {
	const key = "credential-expiring:users:01"
	r := newRig(t)
	id := &pb.Identity{Name: "user/ann", Kind: "token", Key: []byte{1}, UntilUnixNs: r.now.Add(time.Hour).UnixNano()}
	w := &health.Cluster{Keys: &pb.Trust{Keys: []*pb.Identity{id}}}
	r.watch(time.Hour, w).want("new " + key)
	id.RemovedUnixNs = id.UntilUnixNs
	r.watch(time.Hour, w).want("worse " + key)
	r.wantText("expired at")
	w.Keys.Keys = append(w.Keys.Keys, &pb.Identity{Name: id.Name, Kind: id.Kind, CreatedUnixNs: r.now.UnixNano()})
	r.watch(time.Minute, w).want("resolved " + key)
}

func TestDeathOfAFailingDriveIsWorse(t *testing.T) {
	const key = "stores/aaaaaaaa"
	r, died := newRig(t), failed
	died.Object, died.Cause = key, key
	h := health.ViewHost(&pb.HostState{Up: true, Host: &pb.Host{Name: "h"}, Stores: []*pb.StoreState{{Up: true, Store: &pb.Store{Id: []byte{0xaa, 0xaa, 0xaa, 0xaa}},
		Usage: &pb.StoreUsage{State: "ok", Condition: pb.StoreUsage_OK}}}})
	h.Stores[0].Drives = []health.Drive{{State: "failing"}}
	r.watch(time.Minute, &health.Cluster{Hosts: []health.Host{h}}).want("new " + key)
	r.run(time.Minute, died).want("worse " + key)
}

func TestFailureResolvesNothing(t *testing.T) {
	r, audit := newRig(t), []*pb.AuditTrouble{{}}
	r.watch(time.Minute, &health.Cluster{
		Hosts: []health.Host{{Name: "h", Up: true, AuditTroubles: audit, DiskProblems: []health.DiskProblem{{Path: "/d"}}, KeyTroubles: []health.KeyTrouble{{Key: "k"}}}},
		Meta:  []health.MetaNode{{Name: "m", AuditTroubles: audit, FreeBytes: 1, WriteMs: 1e5, ClockMs: 1e6, CertificateUntilUnixNs: 1}}})
	r.known = 1
	r.watch(time.Hour, &health.Cluster{Hosts: []health.Host{{Name: "h"}}, Meta: []health.MetaNode{{Name: "m", State: "unreachable"}}}).want("new meta-node-down:meta, new hosts/h")
	r.watch(time.Minute, &health.Cluster{}).wantText("All reported problems are resolved")

	filling := health.Finding{Code: "store-filling", Severity: health.Warning, Object: "stores/a"}
	newRig(t).run(time.Minute, critical("io-errors", "v", ""), filling).run(time.Hour, critical("io-errors", "v", "stores/a"), failed).
		want("new io-errors:volumes, new store-filling:stores/a", "new stores/a")
}

func TestSecondOutageIsNews(t *testing.T) {
	for _, between := range []health.Finding{degraded("stores/a", 1)[0], critical("last-replica", "v", "stores/a")} {
		r := newRig(t)
		r.run(time.Minute, failed, between).want("new stores/a")
		for flaps := range 3 {
			r.run(time.Minute, failed, down, critical("no-replica-online", "v", "stores/a")).want("worse stores/a, new hosts/h")
			r.run(10*time.Second, failed, critical("no-replica-online", "v", "stores/a"))
			r.run(settleAfter(flaps), failed, between).want("resolved hosts/h")
		}
	}
}

func TestNewVictimIsNews(t *testing.T) {
	failing := func(policy string, volumes ...string) []health.Finding {
		rep := &pb.QueryReply{Policies: &pb.PolicyReport{Policies: []*pb.ProtectionPolicy{{Name: policy}}}}
		for _, name := range volumes {
			rep.Protections = append(rep.Protections, &pb.ProtectionStatus{Name: name, Selected: true,
				Record: &pb.Protection{Policy: policy, Run: &pb.PolicyJob{Last: &pb.PolicyOutcome{Failed: true}}}})
		}
		return health.ViewProtection(rep).Findings()
	}
	const a, b, while = "policy-run-failed:policies/a", "policy-run-failed:policies/b", 2 * growAfter
	r := newRig(t)
	r.run(while, failing("a", "scratch")...).run(while, failing("a", "scratch", "db")...).want("new "+a, "worse "+a)
	r.wantText("New:    volume db\n")
	r.run(while, failing("a", "web")...).want("worse " + a)
	r.run(while, failing("b", "web")...).want("new " + b + ", resolved " + a)
	var many []string
	for i := range 4 * maxAffected {
		many = append(many, fmt.Sprint("v", i))
	}
	r.run(while, failing("b", many...)...).want("worse " + b)
	r.run(while, failing("b", many[maxAffected:]...)...).run(while, failing("b")...).want("resolved " + b)
	r.run(while, critical("io-errors", "x", "")).run(while, critical("io-errors", "y", "")).want("new io-errors:volumes", "worse io-errors:volumes")
}

func TestAllClearMentionsWarnings(t *testing.T) {
	r := newRig(t)
	r.w.Level = health.Critical
	r.run(time.Minute, failed, critical("last-replica", "v", "stores/a")).run(time.Minute, failed).want("new stores/a", "resolved stores/a")
	r.wantText("findings of lower severity remain")
}

func TestOnlyARetryKeepsTheMessageID(t *testing.T) {
	r, ids := newRig(t), map[string]bool{}
	for percent := range 100 {
		o := Observe(&health.Cluster{Evidence: []health.Finding{pool(health.Warning, percent)}}, nil)
		r.now = r.now.Add(5 * time.Second)
		r.record = r.w.Step(o, r.record, r.now, func(m Message) error {
			ids[m.ID] = true
			return errors.New("busy")
		})
	}
	r.run(time.Hour, pool(health.Warning, 1)).run(time.Hour).run(time.Hour, pool(health.Warning, 1))
	if len(ids) != 1 || !ids[r.sent[0].ID] || ids[r.sent[1].ID] || ids[r.sent[2].ID] {
		t.Fatal(ids, r.sent)
	}
}

func TestFailingSenderHandsOver(t *testing.T) {
	failing := []*pb.Delivery{{FailingUnixNs: 1}}
	for turn, want := range []string{"a", "b", "a"} {
		nodes := []*pb.NodeReply{{Id: "b", Role: "voter", Deliveries: failing}, {Id: "a", Role: "voter", Deliveries: failing, UnixNs: 1 + int64(turn)*int64(senderTurn)}}
		if got := SenderWithoutLeader(nodes); got != want {
			t.Errorf("turn %d: %q sends", turn, got)
		}
	}
}
