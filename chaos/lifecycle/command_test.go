package lifecycle

import "testing"

func TestUnknownOutcomeCountsAsInterruptedOnlyRarely(t *testing.T) {
	r, c := &round{}, &command{}
	unknown := result{status: 1, err: "cairn: the outcome of the command is unknown: the metadata service is unavailable"}
	expect := func(c *command, res result, want outcome, effects int) {
		t.Helper()
		if got, possible, err := r.judge(c, res, false); err != nil || got != want || len(possible) != effects {
			t.Errorf("%v: outcome %v with %d possible effects (%v), want %v with %d", res, got, len(possible), err, want, effects)
		}
	}
	expect(c, result{status: 1, err: "cairn: volume v1 exists"}, refused, 1)
	expect(&command{refused: true}, unknown, refused, 1)
	for range maxUnknown {
		expect(c, unknown, interrupted, 2)
	}
	expect(c, unknown, refused, 1)
}
