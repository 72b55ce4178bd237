package storm

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/proto/pb"
)

// kept returns the IDs of the guarantees that the report calls kept.
func (f *fakeCluster) kept() string {
	f.rep.Judge()
	var ids []string
	for _, g := range f.rep.Guarantees {
		if g.Verdict == report.Passed {
			ids = append(ids, g.ID)
		}
	}
	return strings.Join(ids, " ")
}

// A correct cluster passes the checks. The replicas count as compared only if the run has reached all their hosts.
func TestReplicasOnOtherHostsAreNotChecked(t *testing.T) {
	for host, want := range map[string]string{"host-2": "P1 P5", "host-3": "P1"} {
		f := newFakeCluster(t, "")
		f.replicasOn(host, "in-sync")
		f.must(f.writeCold(f.ctx))
		f.work()
		if f.must(f.verdict()); f.kept() != want {
			t.Errorf("with a replica on %s, the report keeps %q, want %q", host, f.kept(), want)
		}
	}
}

func TestFaultsTestOnlyTheirGuarantees(t *testing.T) {
	for e, want := range map[report.Event]string{
		{Do: "kill", Who: "host-1"}:                 "P3 P7",
		{Do: "kill", Who: "all"}:                    "P3 P7",
		{Do: "kill", Who: "host-2"}:                 "P7", // it has none of the data
		{Do: "kill", Who: "meta-1"}:                 "P7",
		{Do: "kill", Who: "host-1", Note: "absent"}: "",
		{Do: "unplug", Who: "all"}:                  "P3", // the clients are stopped
		{Do: "idle", Who: "host-1"}:                 "",
		{Do: "steal", Who: "host-2"}:                "P4 P7",
		{Do: "flip", Who: "host-2"}:                 "P7", // no host has met it
		{Do: "unreadable", Who: "host-2"}:           "P7",
	} {
		f := newFakeCluster(t, "")
		f.involved = []string{"host-1"}
		if f.x.Events = []report.Event{e}; e.Note == "" {
			f.x.Faults = 1
		}
		if f.credit(0); f.kept() != want {
			t.Errorf("after %+v, the report keeps %q, want %q", e, f.kept(), want)
		}
	}
}

func TestCorruptionCountsOnceAHostHasMetIt(t *testing.T) {
	f, log := newFakeCluster(t, ""), filepath.Join(t.TempDir(), "host-2.log")
	const line = "WARN checksum errors in a store\n"
	if f.must(os.WriteFile(log, []byte(line), 0o600)); (logs{log: int64(len(line))}).showDamage() {
		t.Error("the damage of an earlier round counts")
	}
	f.x.Events, f.x.Faults, f.metDamage = []report.Event{{Do: "flip", Who: "host-2"}}, 1, logs{log: 0}.showDamage()
	if f.credit(0); f.kept() != "P6 P7" {
		t.Errorf("the report keeps %q", f.kept())
	}
}

func TestPowerCutOfTheOnlyReplicaDoesNotTestAvailability(t *testing.T) {
	f := newFakeCluster(t, "")
	f.x.Events, f.x.Faults, f.involved = []report.Event{{Do: "unplug", Who: "host-1"}}, 1, []string{"host-1"}
	f.clients.lossesEnded.Add(1)
	if f.credit(0); f.kept() != "P3" {
		t.Errorf("the report keeps %q", f.kept())
	}
}

func TestReplicaWithoutCiphertextDoesNotTestConfidentiality(t *testing.T) {
	f := newFakeCluster(t, "volume 128M 2 encrypted")
	f.must(f.judgeCopy(f.ctx, &pb.Volume{WrappedBy: "k"}, "host-2", onDisk(nil)))
	if f.credit(0); f.kept() != "" {
		t.Errorf("the report keeps %q", f.kept())
	}
}

func TestEveryViolationOfARoundIsReported(t *testing.T) {
	f := newFakeCluster(t, "")
	f.blame(f.x, errors.Join(clientError{errors.New("an I/O error")}, broken{"P6", errors.New("corrupt blocks")}), nil)
	if f.rep.Guarantee("P7").Broken == "" || f.rep.Guarantee("P6").Broken == "" {
		t.Errorf("%+v, %+v", f.rep.Guarantee("P6"), f.rep.Guarantee("P7"))
	}
}

func TestUndecidedHistoryViolatesNothing(t *testing.T) {
	if id := guaranteeOf(ofLoad("metadata", check.ErrUndecided)); id != "" {
		t.Error(id)
	}
}

func TestOnlyTheHostOfASingleReplicaTestsDurability(t *testing.T) {
	f := newFakeCluster(t, "volume 128M 1")
	f.answer("volume show", `echo '{"members":[{"host":"host-1","inSync":true}]}'`)
	for host, want := range map[string]bool{"host-1": true, "host-2": false} {
		if got, err := f.rig.hasOnlyReplica(f.ctx, host); got != want || err != nil {
			t.Errorf("%s: %v, %v", host, got, err)
		}
	}
}

func TestRoundLastsBeyondItsLastFault(t *testing.T) {
	t.Parallel()
	f := newFakeCluster(t, `load exec test -e "$CAIRN_CHAOS_DIR/ran" && exit 1 || touch "$CAIRN_CHAOS_DIR/ran"; lasts 1m`)
	if err := f.attack(f.ctx, time.Minute); guaranteeOf(err) != ownGuarantee {
		t.Errorf("the second run of the program was not awaited: %v", err)
	}
}
