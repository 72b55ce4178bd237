package volume

import "testing"

// The leader has recorded a store as down, but the gateway's own process is opening it.
func TestAttachAwaitsLocalStoreThatIsOpening(t *testing.T) {
	late := &replica{inSync: true, local: true, down: true}
	layouts := []*layout{{replicas: []*replica{late, {inSync: true}}, backfills: make([]*backfill, 2)}}
	e := &Engine{copies: 2, attach: &attach{}, now: powerCutWait / 2}
	present := func(r *replica) bool { return r != late }
	if e.stillAwaited(layouts, present) == nil {
		t.Error("its unflushed writes are given up at once")
	}
	if e.now = powerCutWait; e.stillAwaited(layouts, present) != nil {
		t.Error("it is awaited for too long")
	}
}
