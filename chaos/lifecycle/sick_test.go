package lifecycle

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestOrdinaryRoundsHaveNoSickDisks(t *testing.T) {
	for number := range uint64(500) {
		g, _ := newGenerator(&round{hasQEMU: true}, 1, number)
		if i := slices.IndexFunc(g.enabled, func(op *operation) bool { return op.sick }); i >= 0 {
			t.Fatalf("round %d has %s", number, g.enabled[i].name)
		}
	}
}

func TestEachFaultIsPairedWithEachVolumeOperation(t *testing.T) {
	pairs := slices.Concat(faultPairs()...)
	for _, f := range diskFaults() {
		for _, op := range operations {
			if op.sick || op.name == "write" || !op.takesVolume() && !op.makesVolume() {
				continue
			}
			for replicas := 1; replicas <= 3; replicas++ {
				p := pair{situation(f.name, replicas), op.name}
				if want := f.name != corrupt || replicas > 1; slices.Contains(pairs, p) != want {
					t.Errorf("%v should be a pair: %v", p, want)
				}
			}
		}
	}
}

// `make test-long` runs only this part.
func TestFirstThirdHasEachFaultAndReplicaCount(t *testing.T) {
	var has []string
	for _, row := range (Config{SickDisks: true, Part: Part{others: 2}}).rows() {
		has = append(has, strings.Split(row[0].first, "/")...)
	}
	for _, want := range slices.Concat(argFault().choices(), argCopies.choices()) {
		if !slices.Contains(has, want) {
			t.Errorf("%q is not in %q", want, has)
		}
	}
}

func TestStepMeetsOnlyTheDisksThatItUses(t *testing.T) {
	sickHost := &daemon{name: "host-1", machine: 1}
	r := &round{site: &site{metas: []*daemon{{machine: 1}}}, model: newModel(), volumes: map[string]*pb.Volume{
		"here":  {Members: []*pb.Member{{Host: "host-1"}, {Host: "host-2"}}},
		"there": {Members: []*pb.Member{{Host: "host-2"}}},
	}}
	r.model.add("here", image{}, 2)
	r.model.add("there", image{}, 1)
	for _, c := range []struct{ fault, step, want string }{
		{"hang", "export here", "hang/2, export"},
		{"hang", "export there", ""},
		{"hang", "create new 64M 3 default", "hang/3, create"},
		{"hang", "drain host-1", "hang/2, drain"},
		{"hang", "drain host-2", ""},
		{"system-full", "export there", "system-full/1, export"},
		{"system-full", "rebalance", "system-full/2, rebalance; system-full/1, rebalance"},
	} {
		r.sick = &sickness{diskFault: faultNamed(c.fault), host: sickHost}
		step, err := parseStep(strings.Fields(c.step))
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(namesOf(r.meetings(step)), "; "); got != c.want {
			t.Errorf("%s with %s covers %q, want %q", c.step, c.fault, got, c.want)
		}
	}
}

func TestRecoveredStatusMayRecallOnlyExpectedErrors(t *testing.T) {
	const failed = ": client requests failed with I/O errors (8 in total)\n"
	r := &round{failedExports: []string{"v1"}}
	for out, want := range map[string]bool{
		"!! volume v1" + failed:                               true,
		"!! volume v2" + failed:                               false,
		"!! volume v1" + failed + "!! 1 volume unavailable\n": false,
		"": false,
	} {
		if got := r.onlyRecallsErrors(result{status: statusCritical, out: out}); got != want {
			t.Errorf("%q is accepted: %v, want %v", out, got, want)
		}
	}
}
