package notify

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
)

// rig runs a watcher in virtual time.
type rig struct {
	*testing.T
	w               Watcher
	record          Record
	now             time.Time
	hosts           []health.Host
	meta            []health.MetaNode
	lost, refusal   error
	sent            []Message
	attempts, known int
}

func newRig(t *testing.T) *rig {
	r := &rig{T: t, now: time.Unix(1e9, 0)}
	r.restart()
	return r
}

func (r *rig) restart() { r.w = Watcher{Target: "ops", Level: health.Warning} }

func (r *rig) run(d time.Duration, fs ...health.Finding) *rig {
	for end := r.now.Add(d); r.now.Before(end); r.now = r.now.Add(5 * time.Second) {
		r.record = r.w.Step(Observe(&health.Cluster{Evidence: fs, Hosts: r.hosts, Meta: r.meta}, r.lost), r.record, r.now, func(m Message) error {
			if r.attempts++; r.refusal == nil {
				r.sent = append(r.sent, m)
			}
			return r.refusal
		})
	}
	return r
}

// want checks the messages since its last call.
func (r *rig) want(messages ...string) {
	r.Helper()
	var got []string
	for _, m := range r.sent[r.known:] {
		var changes []string
		for _, c := range m.Changes {
			changes = append(changes, c.Event+" "+c.Key)
		}
		got = append(got, strings.Join(changes, ", "))
	}
	if r.known = len(r.sent); !slices.Equal(got, messages) {
		r.Fatalf("got %q, want %q", got, messages)
	}
}

var (
	failed = health.Finding{Code: "store-failed", Severity: health.Warning, What: "store a has failed", Next: "replace it", Object: "stores/a", Cause: "stores/a"}
	down   = health.Finding{Code: "host-down", Severity: health.Warning, Object: "hosts/h", Cause: "hosts/h"}
)

func degraded(cause string, volumes int) (fs []health.Finding) {
	for i := range volumes {
		fs = append(fs, health.Finding{Code: "replicas-missing", Severity: health.Warning, Object: fmt.Sprint("volumes/v", i), Cause: cause})
	}
	return fs
}

func pool(severity string, percent int) health.Finding {
	return health.Finding{Code: "pool", Severity: severity, Object: "stores", What: fmt.Sprint(percent, " % full")}
}

func TestFailedDiskIsOneMessageAndOneAllClear(t *testing.T) {
	r := newRig(t)
	r.run(30*time.Second, degraded("hosts/h", 3)...).want() // the disk is not known as the cause yet
	r.run(20*time.Second, append(degraded("stores/a", 50), failed)...).want("new stores/a")
	if m := r.sent[0]; !strings.Contains(m.Subject(), failed.What) || !strings.Contains(m.Body(), "Remedy: replace it") || !strings.Contains(m.Body(), "and 40 more") {
		t.Fatal(m.Subject(), m.Body())
	}
	r.restart()
	r.run(time.Hour, append(degraded("stores/a", 60), failed)...).want()
	r.run(time.Hour, degraded("stores/a", 20)...).want()
	r.run(30*time.Minute, degraded("hosts/h", 2)...).want() // the new disk catches up
	r.restart()
	r.run(time.Minute).want("resolved stores/a")
	r.run(time.Hour).want()
}

func TestRepairHidesOtherTroubleOnlyWithinLimits(t *testing.T) {
	r := newRig(t)
	r.run(time.Minute, failed).want("new stores/a")
	r.run(2*repairLasts, append(degraded("hosts/x", 1), failed)...).want("new hosts/x")
	last := health.Finding{Code: "last-replica", Severity: health.Critical, Object: "volumes/v", Cause: "hosts/y"}
	r.run(20*time.Second, append(degraded("hosts/x", 1), failed, last)...).want("new hosts/y")
}

func TestOnlyWorseningIsNews(t *testing.T) {
	r := newRig(t)
	r.run(time.Hour, pool(health.Notice, 70)).want()
	for percent := 80; percent < 90; percent++ {
		r.run(time.Hour, pool(health.Warning, percent))
	}
	r.want("new pool:stores")
	r.run(5*time.Second, pool(health.Critical, 95)).run(time.Minute, pool(health.Warning, 94)).want()
	for range 10 {
		r.run(time.Minute, pool(health.Critical, 95)).run(time.Minute, pool(health.Warning, 94))
	}
	r.want("worse pool:stores", "worse pool:stores") // the first relapse is news
	r.run(time.Hour, pool(health.Warning, 85)).want()
	r.run(time.Minute, pool(health.Critical, 95)).want("worse pool:stores")
	r.run(time.Minute, pool(health.Critical, 95), pool(health.Warning, 85)).want()
	r.run(time.Hour, pool(health.Critical, 95), pool(health.Warning, 85)).want("worse pool:stores")
}

func TestFlappingIsDamped(t *testing.T) {
	r := newRig(t)
	r.run(10*time.Second, down).run(time.Hour).want()
	for range 100 {
		r.run(5*time.Second, down).run(10 * time.Second)
	}
	r.want("new hosts/h")
	for range 100 {
		r.run(time.Minute).run(time.Minute, down)
	}
	r.want("resolved hosts/h", "new hosts/h")
	r.run(2 * time.Hour).want("resolved hosts/h")
	r.run(time.Minute, down).run(time.Minute).want("new hosts/h", "resolved hosts/h")
}

func TestSimultaneousProblemsShareAMessage(t *testing.T) {
	newRig(t).run(10*time.Second, failed).run(time.Minute, failed, down).run(10*time.Second, down).run(time.Minute).
		want("new stores/a, new hosts/h", "resolved hosts/h, resolved stores/a")
}

func TestUnobservableProblemIsNotResolved(t *testing.T) {
	r := newRig(t)
	r.run(time.Minute, failed).want("new stores/a")
	r.lost = errors.New("no leader")
	r.run(time.Hour).want("new meta-unreachable:meta")
	r.lost, r.hosts = nil, []health.Host{{Name: "h", Stores: []health.Store{{ID: "a"}}}}
	r.run(time.Hour, down).want("new hosts/h, resolved meta-unreachable:meta")
}

func TestMaintenanceDoesNotResolveAnOutage(t *testing.T) {
	r := newRig(t)
	node := health.Finding{Code: "meta-node-down", Severity: health.Critical, Object: "meta"}
	r.run(time.Minute, node).want("new meta-node-down:meta")
	node.Severity = health.Notice
	r.run(time.Hour, node).want()
	r.run(time.Minute).want("resolved meta-node-down:meta")
	r.run(time.Hour, node).run(time.Hour).want()
}

func TestFailedDeliveryIsRetried(t *testing.T) {
	r := newRig(t)
	own := health.Finding{Code: "notify-failed", Severity: health.Warning, Subject: "ops"}
	r.refusal = errors.New("busy")
	if r.run(time.Hour, failed, own); r.attempts != 16 || r.record.Attempt.Error != "busy" {
		t.Fatalf("%d attempts: %+v", r.attempts, r.record)
	}
	r.refusal = nil
	r.run(sendBackoff.Max, failed, own).want("new stores/a")
	r.refusal = errors.New("busy")
	r.run(time.Hour, failed, down).run(time.Hour, failed).refusal = nil
	r.run(time.Hour, failed).want("") // it only says that something was missed
	if r.sent[1].FailedSince.IsZero() || r.record.Attempt.Failing != 0 {
		t.Fatalf("%+v: %+v", r.sent[1], r.record)
	}
}

func TestRecordsAreBoundedAndMerge(t *testing.T) {
	r := newRig(t)
	outdated := r.run(time.Minute, failed).record
	r.now = r.now.Add(-time.Hour) // the next leader's clock is behind
	r.restart()
	if r.run(time.Minute); len(outdated.Merge(r.record).open()) > 0 {
		t.Fatal("an outdated record has reopened a problem")
	}
	for wave := range 5 {
		var fs []health.Finding
		for i := range 1000 {
			fs = append(fs, health.Finding{Code: "vm", Severity: health.Warning, Object: fmt.Sprint("vms/", wave, i)})
		}
		r.run(time.Minute, fs...).run(2 * time.Hour)
	}
	if len(r.sent) != 12 || len(r.sent[2].Changes) != maxProblems+1 || len(r.record.Problems) > maxResolved {
		t.Fatalf("%d messages, %d entries", len(r.sent), len(r.record.Problems))
	}
	if a, b := outdated.Merge(r.record), r.record.Merge(outdated); len(a.open()) > 0 || !reflect.DeepEqual(a, b) {
		t.Fatalf("open after the merge: %v and %v", a.open(), b.open())
	}
}

func TestSenderWithoutLeader(t *testing.T) {
	node := func(id, role string, lacksKey bool) *pb.NodeReply {
		return &pb.NodeReply{Id: id, Role: role, Deliveries: []*pb.Delivery{{Undecryptable: lacksKey}}}
	}
	nodes := []*pb.NodeReply{{Id: "a", Role: "voter"}, node("b", "none", false), node("c", "voter", true), node("e", "voter", false), node("d", "voter", false)}
	if got := SenderWithoutLeader(nodes); got != "d" {
		t.Errorf("%q sends", got)
	}
	if nodes[3].LeaderAddr = "x"; SenderWithoutLeader(nodes) != "" {
		t.Error("a node sends beside the leader")
	}
}

func TestTextStaysText(t *testing.T) {
	f := failed
	f.What = "a\r\nBcc: b\u2028\u202e\x1b =?utf-8?q?x?= ```<!channel>" + strings.Repeat("é", 5000)
	m := newRig(t).run(time.Minute, f).sent[0]
	if all := m.Subject() + m.Body(); strings.ContainsAny(all, "\r\u2028\u202e\x1b\ufffd") || strings.Contains(all, "\nBcc") || strings.Contains(m.Subject(), "=?") || len(all) > 3000 {
		t.Errorf("%q", all)
	}
	if strings.Count(m.Chat(), "`") != 6 || strings.Contains(m.Chat(), "<") {
		t.Errorf("%q", m.Chat())
	}
}

func TestChatTextIsBounded(t *testing.T) {
	for _, c := range []struct {
		problems, length int
		has              string
	}{
		{1, 100, "Remedy: "}, {6, 300, "policy 5"}, {6, 150, "Remedy: "}, {6, 300, "Left out: 11 lines of detail."}, {1, 5000, "policy 0"}, {1000, 30, " more changes and "},
	} {
		var fs []health.Finding
		for i := range c.problems {
			fs = append(fs, health.Finding{Code: "policy", Subject: fmt.Sprint(i), Severity: health.Warning, What: fmt.Sprint("policy ", i, strings.Repeat("<", c.length/5)),
				Means: strings.Repeat("é", c.length/2), Next: strings.Repeat("x", c.length)})
		}
		m := newRig(t).run(time.Minute, fs...).sent[0]
		if text := m.Chat(); len(text) > 2000 || !strings.Contains(text, c.has) || !strings.HasSuffix(text, "\n```") || len(m.Changes) != min(c.problems, maxProblems+1) {
			t.Errorf("%+v: %d changes in %d bytes: %.2100s", c, len(m.Changes), len(text), text)
		}
	}
}
