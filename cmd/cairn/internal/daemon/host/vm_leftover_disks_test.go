package host

import (
	"slices"
	"testing"
	"testing/synctest"
)

func swept(l *leftoverDisks, released bool) (names []string) {
	l.sweep(func(name string) bool { names = append(names, name); return released })
	slices.Sort(names)
	return names
}

// A volume stays listed until it is claimed or has long been released.
func TestLeftoverDisksAreListedUntilClaimedOrReleased(t *testing.T) {
	var l leftoverDisks
	l.claim("early")
	l.inherit([]string{"early", "late", "left"})
	l.claim("late")
	l.claim("failed")
	l.add("failed")
	for i := range 2 * leftoverLooks {
		if got := swept(&l, i >= leftoverLooks); !slices.Equal(got, []string{"failed", "left"}) {
			t.Fatalf("sweep %d examines %v", i, got)
		}
	}
	if got := swept(&l, true); len(got) > 0 {
		t.Errorf("%v are never forgotten", got)
	}
}

// A release cannot undo an attach that begins during it.
func TestLeftoverDiskClaimWaitsForItsRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l leftoverDisks
		l.add("v")
		claimed := make(chan struct{})
		l.sweep(func(string) bool {
			go func() { l.claim("v"); close(claimed) }()
			l.claim("other") // does not wait
			synctest.Wait()
			select {
			case <-claimed:
				t.Error("the attach overtakes the release")
			default:
			}
			return true
		})
		<-claimed
		if got := swept(&l, false); len(got) > 0 {
			t.Errorf("%v is released after its attach", got)
		}
	})
}
