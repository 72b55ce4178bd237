// This file counts the operations, and the pairs of operations, that a run has covered.

package lifecycle

import "slices"

// outcome is how a step has ended.
type outcome int

const (
	done outcome = iota
	refused
	interrupted
)

// Count is how often an operation has ended in each way.
type Count struct {
	Done        int `json:"done"`
	Refused     int `json:"refused"`
	Interrupted int `json:"interrupted"`
}

// coverage counts steps, and pairs of steps on one volume: the first succeeded, and the second was
// attempted at any later time in the life of that volume. An operation on a host or on the cluster
// counts for all volumes.
type coverage struct {
	steps   int    // commands and machine events; writes of guests are not counted
	saved   uint64 // bytes of the guests' blocks, after the step "compress"
	counts  map[string]*Count
	pairs   map[string]map[string]int
	history map[string][]string // of each volume of one round: the operations done to it
}

func newCoverage() *coverage {
	return &coverage{counts: map[string]*Count{}, pairs: map[string]map[string]int{}, history: map[string][]string{}}
}

func (c *coverage) add(op *operation, volumes []string, o outcome) {
	if op.name == "write" {
		return
	}
	c.steps++
	count := c.count(op.name)
	*[]*int{&count.Done, &count.Refused, &count.Interrupted}[o]++
	for _, p := range stagedEvents {
		if p.second == op.name {
			c.meet(p.first, p.second, 1)
		}
	}
	for _, id := range volumes {
		for _, first := range c.history[id] {
			c.meet(first, op.name, 1)
		}
		if o == done && !slices.Contains(c.history[id], op.name) {
			c.history[id] = append(c.history[id], op.name)
		}
	}
}

// meetAll counts pairs of a situation and an operation.
func (c *coverage) meetAll(pairs []pair) {
	for _, p := range pairs {
		c.meet(p.first, p.second, 1)
	}
}

func (c *coverage) count(name string) *Count {
	if c.counts[name] == nil {
		c.counts[name] = &Count{}
	}
	return c.counts[name]
}

func (c *coverage) meet(first, second string, times int) {
	if c.pairs[first] == nil {
		c.pairs[first] = map[string]int{}
	}
	c.pairs[first][second] += times
}

// merge adds the counts of another round.
func (c *coverage) merge(o *coverage) {
	c.steps, c.saved = c.steps+o.steps, c.saved+o.saved
	for name, n := range o.counts {
		sum := c.count(name)
		sum.Done, sum.Refused, sum.Interrupted = sum.Done+n.Done, sum.Refused+n.Refused, sum.Interrupted+n.Interrupted
	}
	for first, seconds := range o.pairs {
		for second, n := range seconds {
			c.meet(first, second, n)
		}
	}
}

// missing returns those of the pairs that have not met.
func (c *coverage) missing(pairs []pair) []pair {
	return slices.DeleteFunc(slices.Clone(pairs), func(p pair) bool { return c.pairs[p.first][p.second] > 0 })
}
