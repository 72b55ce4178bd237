package volume

import (
	"fmt"
	"slices"
)

// broken describes which of the invariants documented on the engine's types is violated between two
// steps, or returns "". It checks everything, which is too slow for production.
func (e *Engine) broken() string {
	if e.state == Ended {
		return ""
	}
	open := 0
	for c := range e.chunks.all() {
		open += len(c.jobs)
		for _, j := range c.jobs {
			if why := e.brokenJob(j); why != "" {
				return fmt.Sprintf("job %v of chunk %d: %s", j.version, c.index, why)
			}
		}
	}
	if open != e.openJobs {
		return fmt.Sprintf("%d jobs are open, and %d are counted", open, e.openJobs)
	}
	var used [laneRead]int
	for _, j := range e.inFlight.all() {
		used[j.lane] += j.cost
	}
	for _, s := range e.full.checks {
		used[s.job.lane] += s.job.cost
	}
	if !slices.Equal(used[:], e.window.used[:laneRead]) || e.window.used[laneRead] != 0 && e.throttle.asked == e.throttle.answered {
		return fmt.Sprintf("the window counts %v, and the jobs cost %v", e.window.used, used)
	}
	if e.durable >= e.inFlight.lowest() {
		return fmt.Sprintf("durable up to %v, and %v is in flight", e.durable, e.inFlight.lowest())
	}
	for _, r := range e.replicas {
		busy := 0
		for i := range r.slots {
			if r.slots[i].used {
				busy++
			}
		}
		switch {
		case busy != r.busy || busy == 0 && r.writing != 0:
			return fmt.Sprintf("%s owes %d answers, and %d are counted", r.host, busy, r.busy)
		case r.alive > e.suspicions || r.suspected > e.suspicions:
			return r.host + " has answered, or is suspected since, a doubt that nobody had"
		case r.join != nil && r.join.active > joinChunks:
			return r.host + " compares too many chunks"
		}
	}
	if len(e.relocations.backfills) > backfillsPlanned || len(e.relocations.hints) > hintsMax {
		return "too many copies are planned"
	}
	return ""
}

func (e *Engine) brokenJob(j *job) string {
	issued := slices.Contains(e.inFlight.all(), j)
	switch {
	case j.done:
		return "it is done, and still with its chunk"
	case issued != (j.version != 0):
		return "it has a version and is not in flight, or the other way round"
	case issued && j.need != 0 && j.need&^j.have == 0:
		return "all have accepted it, and it is not done"
	}
	for pos, r := range j.c.replicas {
		if bit := uint16(1) << pos; j.have&^j.need&bit != 0 && r.inSync && j.c.backfills[pos] == nil && r.index >= 0 {
			return fmt.Sprintf("position %d is in sync, and its answer was not required", pos)
		}
	}
	return ""
}
