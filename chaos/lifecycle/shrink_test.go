package lifecycle

import (
	"fmt"
	"slices"
	"testing"
)

// A failure that needs three of 100 steps, one of them interrupted, shrinks to exactly these.
func TestShrinkFindsTheStepsThatMatter(t *testing.T) {
	cut := &Interrupt{How: kill, Call: 1}
	var steps []Step
	for i := range 100 {
		steps = append(steps, Step{Op: fmt.Sprint(i), Interrupt: cut})
	}
	fails := func(steps []Step) bool {
		has := func(op string) int { return slices.IndexFunc(steps, func(s Step) bool { return s.Op == op }) }
		return has("3") >= 0 && has("97") >= 0 && has("40") >= 0 && steps[has("40")].Interrupt != nil
	}
	for _, batch := range []int{1, 4} {
		got := shrink(steps, batch, func() bool { return true }, func(candidates [][]Step) []Step {
			if i := slices.IndexFunc(candidates, fails); i >= 0 {
				return candidates[i]
			}
			return nil
		})
		if want := "[3 40 ! kill 1 0us abandon 97]"; fmt.Sprint(got) != want {
			t.Errorf("%d at a time: got %v, want %s", batch, got, want)
		}
	}
}
