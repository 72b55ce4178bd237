package outage

import (
	"bytes"
	"os"
	"testing"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// isolateErr is why the tests are not running in private namespaces, or nil if they are.
var isolateErr error

func TestMain(m *testing.M) {
	done, code, err := cell.Isolate()
	if done && err == nil {
		os.Exit(code)
	}
	isolateErr = err
	os.Exit(m.Run())
}

// Runs each kind of outage except the long ones a few times. There must be no error, no violated
// guarantee, and a result for every round. The targets that depend on time are left to `cairn bench outage`.
func TestLongOutages(t *testing.T) {
	testenv.Long(t)
	testenv.Root(t)
	testenv.Programs(t, "nft", "losetup", "/dev/loop-control")
	if isolateErr != nil {
		testenv.Missing(t, "private network and mount namespaces (%v)", isolateErr)
	}
	bin := testenv.Binary(t)
	for name, rounds := range map[string]int{"kill": testenv.Rounds(t, 1, 3), "kill-leader": testenv.Rounds(t, 1, 2), "kill-all": testenv.Rounds(t, 1, 2),
		"stop": 1, "cut": 1, "power": 1, "power-one-off": 1, "dead-gateway": 3, "rebuild": 1,
		"hung-disk": 2, "slow-sync": 1, "used-disk": 2, "repair": 1, "light-rate": 1} {
		t.Run(name, func(t *testing.T) {
			var out, talk bytes.Buffer
			err := Run(t.Context(), Config{Bin: bin, Out: &out, Talk: &talk, Only: []string{name}, Rounds: rounds})
			t.Logf("%s%s", &talk, &out)
			if err != nil {
				t.Fatal(err)
			}
			if got := bytes.Count(talk.Bytes(), []byte("\n")); got != rounds {
				t.Errorf("%d figures of %d rounds", got, rounds)
			}
			if name == "dead-gateway" && !bytes.Contains(out.Bytes(), []byte(" met ")) {
				t.Error("blocks changed between two reads")
			}
			if name == "used-disk" && !bytes.Contains(out.Bytes(), []byte(" met ")) { // it counts bytes, not time
				t.Error("a start read more than twice as much of a used disk")
			}
		})
	}
}

func TestUnknownOutage(t *testing.T) {
	if _, err := choose([]string{"kill", "flood"}); err == nil {
		t.Error("an unknown outage was accepted")
	}
}

func TestQuantile(t *testing.T) {
	v := []float64{5, 1, 4, 2, 3}
	for q, want := range map[float64]float64{0: 1, 0.5: 3, 0.8: 4, 0.95: 5, 1: 5} {
		if got := quantile(v, q); got != want {
			t.Errorf("quantile %g: %g, not %g", q, got, want)
		}
	}
}

// lateAnswers must count every violation, and nothing else.
func TestLateAnswers(t *testing.T) {
	value := func(client, n uint64) check.Value { return check.Value(client<<check.ValueClientShift | n) }
	a, b := value(1, 1), value(successors+1, 1)
	read := func(client int, at int64, v check.Value) check.Op {
		return check.Op{Client: client, Kind: check.Read, Block: 7, Value: v, InvokeNs: at, ReturnNs: at + 1}
	}
	write := func(client int, at int64, v check.Value) check.Op {
		op := read(client, at, v)
		op.Kind = check.Write
		return op
	}
	cut := write(1, 50, a)
	cut.Unknown = true
	for _, c := range []struct {
		name string
		ops  []check.Op
		want int
	}{
		{"the old write took effect before the takeover", []check.Op{cut, read(successors, 110, a), write(successors, 120, b), read(successors, 130, b)}, 0},
		{"it took none", []check.Op{cut, read(successors, 110, 0), read(successors, 120, 0)}, 0},
		{"it was applied after the first read", []check.Op{cut, read(successors, 110, 0), read(successors, 120, a)}, 1},
		{"it was applied over a newer write", []check.Op{cut, write(successors, 110, b), read(successors, 120, a)}, 1},
		{"the old gateway answered a later read", []check.Op{read(1, 150, 0)}, 1},
		{"the old gateway answered before the takeover", []check.Op{read(1, 90, 0)}, 0},
	} {
		if got := lateAnswers(c.ops, 100); got != c.want {
			t.Errorf("%s: %d late answers, not %d", c.name, got, c.want)
		}
	}
}
