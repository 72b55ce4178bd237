package fence

import (
	"testing"
	"time"
)

// When a second voter joins, the lease lasts until it has had time to answer, but the first voter
// alone no longer extends it.
func TestLeaseOutlastsAChangeOfGroup(t *testing.T) {
	g := NewGuard("h", 1, 0)
	g.Know(0, Group{Number: 1, Members: []string{"a"}})
	g.Hear("a", time.Second, Grant{Granted: true})
	g.Know(0, Group{Number: 2, Members: []string{"a", "b"}})
	g.Hear("a", 2*time.Second, Grant{Granted: true})
	if got, want := g.Until(), time.Second+Lease; got != want {
		t.Errorf("the lease ends at %v, want %v", got, want)
	}
}
