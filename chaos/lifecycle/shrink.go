package lifecycle

import "slices"

// shrink looks for a short list of steps that still fails. It removes ever smaller runs of steps,
// and then the interruptions. firstFailing plays several candidates and returns the steps of one
// that fails, up to its failure, or nil; more says whether there is time for another try.
func shrink(steps []Step, batch int, more func() bool, firstFailing func(candidates [][]Step) []Step) []Step {
	// reduce tries the candidates numbered from 0 on. After a success, the same number means another candidate.
	reduce := func(candidate func(n int) (smaller []Step, exists bool)) {
		for n := 0; more(); {
			var candidates [][]Step
			first := n
			for ; len(candidates) < batch; n++ {
				smaller, exists := candidate(n)
				if !exists {
					break
				}
				if smaller != nil {
					candidates = append(candidates, smaller)
				}
			}
			if len(candidates) == 0 {
				return
			}
			if failing := firstFailing(candidates); failing != nil {
				steps, n = failing, first
			}
		}
	}
	for run := (len(steps) + 1) / 2; run > 0; run /= 2 {
		reduce(func(n int) ([]Step, bool) {
			if n*run >= len(steps) {
				return nil, false
			}
			return slices.Concat(steps[:n*run], steps[min(len(steps), (n+1)*run):]), true
		})
	}
	reduce(func(n int) ([]Step, bool) {
		if n >= len(steps) || steps[n].Interrupt == nil {
			return nil, n < len(steps)
		}
		plain := slices.Clone(steps)
		plain[n].Interrupt = nil
		return plain, true
	})
	return steps
}
