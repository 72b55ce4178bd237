// This file has the fault of the system disk that holds the log of the metadata leader.

package sim

import "time"

// Like the faults of sick disks, this one is not among Kinds.
const sickSystemDisk Kind = "sick-system-disk"

// stallLeader keeps the metadata leader from committing, until it steps aside. How it notices that is
// tested in meta/server.
func (s *sickRun) stallLeader(f Fault) {
	const stepsAside, election = time.Second, time.Second
	m, l := s.w.meta, s.w.meta.leader
	if l == nil {
		return
	}
	s.w.reached["leader cannot commit"]++
	l.stalledUntil = s.w.now + f.For
	s.w.after(stepsAside, func() {
		if m.leader != l || l.stalledUntil <= s.w.now {
			return
		}
		m.fall()
		s.w.after(election, func() {
			if m.leader == nil {
				m.elect()
			}
		})
	})
}
