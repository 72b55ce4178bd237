package gateway

import (
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
)

// sharing enforces the QoS reservations of this host's volumes: it feeds their usage to a
// volume.Sharer and applies the resulting limits. The tick loop owns it.
type sharing struct {
	sharer volume.Sharer
	on     bool // a volume has a reservation, or had one at the last step
}

func (s *sharing) step(vs []*Volume) {
	claims := make([]volume.Claim, 0, len(vs))
	minimum := false
	for _, v := range vs {
		v.mu.Lock()
		c := v.engine.Claim()
		v.mu.Unlock()
		minimum = minimum || c.MinIOPS > 0 || c.MinBytes > 0
		claims = append(claims, c)
	}
	if !minimum && !s.on {
		return
	}
	s.on = minimum
	if !minimum { // no reservations are left, so remove all limits
		s.sharer = volume.Sharer{}
		for _, v := range vs {
			v.step(&volume.Share{})
		}
		return
	}
	for i, sh := range s.sharer.Step(linux.SinceBoot(), claims) {
		if volume.State(vs[i].state.Load()) != volume.Ended {
			share := volume.Share(sh)
			vs[i].step(&share)
		}
	}
}
