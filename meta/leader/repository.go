// This file remembers which hosts users have asked to open a repository, outside of a task. As with
// volumes (volume_assignment.go), a host cannot ask on its own behalf.

package leader

import "time"

// lending is an assignment of a repository. No volume has the id 0.
func lending(repository, host string) assignment { return assignment{0, repository, host} }

// LendRepository lets a host fetch a repository's secrets for a short time.
func (t *Term) LendRepository(name, host string, now time.Duration) {
	t.assignments.add(lending(name, host), now)
}

// RepositoryLent reports whether LendRepository has recently named the host.
func (t *Term) RepositoryLent(name, host string, now time.Duration) bool {
	return t.assignments.has(lending(name, host), now)
}
