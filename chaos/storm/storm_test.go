package storm

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/storm/remote"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/proto/status"
)

// Each failure is attributed to a guarantee or to the test setup.
func TestGuaranteeOf(t *testing.T) {
	for want, err := range map[string]error{
		"P4": clientError{errTwoWriters},
		"P3": clientError{check.ErrTorn},
		"P2": check.ErrNotDurable,
		"P1": check.ErrNotLinearizable,
		"P8": broken{"P8", check.ErrNotLinearizable},
		"P7": clientError{errors.New("an error")},
		"":   errors.New("an error"),
	} {
		if got := guaranteeOf(err); got != want {
			t.Errorf("%v is blamed on %q, want %q", err, got, want)
		}
	}
}

// A recorder's memory is bounded however long it runs, and it loses no operations.
func TestRecorder(t *testing.T) {
	r := report.NewRecorder()
	for i := range 100_000 {
		r.Add("read", time.Now().Add(time.Duration(i)*time.Second), false)
	}
	var x report.Round
	r.Fill(&x)
	sum := 0
	for _, s := range x.Slots {
		sum += s.Ops
	}
	if len(x.Slots) > 480 || sum != 100_000 {
		t.Errorf("%d slots with %d operations", len(x.Slots), sum)
	}
}

// newClone is a block of a clone without a chunk of its own, where a trim leaves the parent's data.
type newClone struct {
	check.Device
	zeros bool
}

func (c *newClone) Trim(_, _ int64) error        { return nil }
func (c *newClone) WriteZeroes(_, _ int64) error { c.zeros = true; return nil }

// A range that the history records as zeros is really zeroed, also on a clone.
func TestWithoutTrimWritesZeros(t *testing.T) {
	c := &newClone{}
	d, err := withoutTrim(func(context.Context) (check.Device, error) { return c, nil })(t.Context())
	if err == nil {
		err = d.Trim(0, check.BlockBytes)
	}
	if err != nil || !c.zeros {
		t.Errorf("zeros: %v, %v", c.zeros, err)
	}
}

// A round that is played alone must test only its own guarantees, and its replay command names it.
func TestReportOfSingleRound(t *testing.T) {
	sc, err := scenario.Parse("x", "play crashes takeover\ncheck P3 P4")
	if err != nil {
		t.Fatal(err)
	}
	s := &storm{cfg: Config{Scenario: sc, Round: 4, Replay: "run x"}}
	if s.rounds, err = sc.Rounds(); err != nil {
		t.Fatal(err)
	}
	if r := s.newReport(); r.Guarantee("P3").Asked || !r.Guarantee("P4").Asked || r.Replay != "run x --round 4" {
		t.Errorf("%+v and %+v are asked of %q", r.Guarantee("P3"), r.Guarantee("P4"), r.Replay)
	}
}

func TestImpossibleDisksAreRefused(t *testing.T) {
	for _, c := range []struct {
		text string
		cfg  Config
		says string
	}{
		{"disks used", Config{Remote: &remote.Config{}}, "disks of a running cluster"},
		{"disks no-discard\nplay crashes", Config{Remote: &remote.Config{}}, "disks of a running cluster"},
		{"then system-full meta 1s", Config{Remote: &remote.Config{}}, "disks of a running cluster"},
		{"play crashes system-disk", Config{Dir: "kept"}, "omit --continue"},
		{"then system-slow host 1s", Config{}, "need the program nbdfuse"},
		{"then cut host 1s", Config{}, "need the program"},
		{"load fio", Config{}, "needs the program fio"},
		{"load fio", Config{Remote: &remote.Config{}}, "needs the program fio"},
	} {
		t.Setenv("PATH", t.TempDir())
		sc, err := scenario.Parse("x", c.text)
		if err != nil {
			t.Fatal(err)
		}
		c.cfg.Scenario = sc
		if err := c.cfg.Check(); err == nil || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%q: got %v, want %q", c.text, err, c.says)
		}
	}
}

func TestRemoteRefusesDegradedCluster(t *testing.T) {
	for up, want := range map[string]status.Kind{"true": status.OK, "false": status.Unavailable} {
		c := cluster.Reach("", []string{"sh", "-c", `echo '[{"name":"a","up":true},{"name":"b","up":` + up + `}]'`})
		if err := allUp(t.Context(), c); status.Of(err) != want {
			t.Errorf("b is up: %s: %v", up, err)
		}
	}
}

// A wait that is cancelled during a poll reports the previous result.
func TestAwaitReportsLastResult(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	asked := 0
	err := cluster.Reach("", nil).Await(ctx, "all is well", func(context.Context) (bool, string, error) {
		if asked++; asked == 1 {
			return false, "", errors.New("nobody leads")
		}
		cancel()
		return false, "", ctx.Err()
	})
	if err == nil || !strings.HasSuffix(err.Error(), "last: nobody leads") {
		t.Error(err)
	}
}

// A long run grows its volume until the stores are too small for it, which violates no guarantee.
func TestResizeRefusalCountsAsAnswer(t *testing.T) {
	refusal := func(text string) error { return &cluster.CommandError{Stderr: text} }
	resize := []string{"volume", "resize", "v"}
	if !answered(resize, refusal("cairn: a volume of 512 MiB can never be filled"), 0) || answered(resize, refusal("cairn: no leader"), 3) {
		t.Error("a refusal is taken for silence, or silence for a refusal")
	}
}
