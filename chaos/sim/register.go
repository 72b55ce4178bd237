package sim

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// register is the smallest unit whose history is checked: a block, or a sector of a block that
// takes partial writes. The check is that of Gibbons and Korach ("Testing shared memories", 1997)
// for registers with unique values. The operations on one value span a zone from the first response
// to the last invocation, and a history is linearizable if and only if no two zones are each partly
// before the other.
//
// A power loss that may lose unflushed writes starts a new history: each value that may have
// survived becomes a write of unknown outcome, and the first read decides (P3). A write covered by
// a completed flush cannot be lost, and the values before it cannot reappear (P2).
type register struct {
	key   uint64 // sector of the volume
	vals  []*value
	era   int    // number of earlier histories; a power loss or rollback starts a new one
	since uint64 // time of the last rollback; reads invoked earlier may return the old data
}

// value is one write, or several zeroings that are in doubt at the same time.
//
//	first = earliest response to the write or to a read of it; never if it is not known to have happened
//	last  = latest invocation of the write or of a read of it
type value struct {
	id       uint64 // 0: zeros
	epoch    uint32
	inv      uint64 // invocation of the write
	done     uint64 // response to the write; never if there was none
	deadline uint64 // it took effect by then or not at all; never while its session may still apply it
	first    uint64
	last     uint64
	read     bool
	covered  bool // durable through a completed flush
	live     bool // still pending in a live session
}

const never = uint64(math.MaxUint64)

// effective reports whether the value is known to have been in the register.
func (v *value) effective() bool { return v.done != never || v.read }

// begin records the invocation of a write.
func (r *register) begin(v *value) {
	v.done, v.deadline, v.first, v.last, v.live = never, never, never, v.inv, true
	r.vals = append(r.vals, v)
}

// answered marks a write as complete. It returns a conflicting value, or nil.
func (r *register) answered(v *value, now uint64) *value {
	v.done, v.live = now, false
	v.first = min(v.first, now)
	return r.conflict(v)
}

// fence records that an unacknowledged write has taken effect by now or never will.
func (r *register) fence(v *value, now uint64) *value {
	v.live, v.deadline = false, min(v.deadline, now)
	if !v.read {
		return nil
	}
	v.first = min(v.first, v.deadline)
	return r.conflict(v)
}

// readValue records a read of id that was invoked at inv and completed at now. It describes the
// violation, or returns "".
func (r *register) readValue(id, inv, now uint64) string {
	var fit []*value
	for _, v := range r.vals {
		if v.id != id || v.inv > now {
			continue
		}
		old := *v
		v.read, v.first, v.last = true, min(v.first, now, v.deadline), max(v.last, inv)
		c := r.conflict(v)
		if c == nil {
			fit = append(fit, v)
			if id != 0 {
				return ""
			}
		} else if id != 0 {
			return fmt.Sprintf("values %d and %d are each ordered partly before the other", v.id, c.id)
		}
		*v = old
	}
	switch len(fit) {
	case 0:
		return fmt.Sprintf("value %d was never written here, or is no longer possible", id)
	case 1: // exactly one zeroing explains the zeros
		v := fit[0]
		v.read, v.first, v.last = true, min(v.first, now, v.deadline), max(v.last, inv)
	}
	return ""
}

// conflict finds a value whose zone contradicts v's.
func (r *register) conflict(v *value) *value {
	for _, u := range r.vals {
		if u != v && u.effective() && u.first < v.last && v.first < u.last {
			return u
		}
	}
	return nil
}

// candidates lists the values that a read invoked at inv and completed at now may return.
func (r *register) candidates(inv, now uint64) (ids []uint64) {
	for _, v := range r.vals {
		if v.inv > now || slices.Contains(ids, v.id) {
			continue
		}
		old := *v
		v.read, v.first, v.last = true, min(v.first, now, v.deadline), max(v.last, inv)
		if r.conflict(v) == nil {
			ids = append(ids, v.id)
		}
		*v = old
	}
	return ids
}

// only returns the single write of a value, or nil if there are several or none.
func (r *register) only(id uint64) (only *value) {
	for _, v := range r.vals {
		if v.id == id {
			if only != nil {
				return nil
			}
			only = v
		}
	}
	return only
}

// shake records a power loss that may lose unflushed writes: the register now holds the last
// durable value or a later one. readers is the earliest invocation of a pending read.
func (r *register) shake(now, readers uint64) {
	r.era++
	durable := uint64(0)
	for _, v := range r.vals {
		if v.covered && v.done < readers {
			durable = max(durable, v.inv)
		}
	}
	r.vals = slices.DeleteFunc(r.vals, func(v *value) bool {
		gone := v.first < durable || v.done == never && v.deadline < durable
		if !gone {
			*v = value{id: v.id, epoch: v.epoch, inv: v.inv, done: never, deadline: never, first: never, last: v.inv, live: v.live, covered: v.covered}
			if !v.live {
				v.inv, v.last = now, now
			}
		}
		return gone
	})
}

// String formats the register's recent history.
func (r *register) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "block %d sector %d:", r.key/sectors, r.key%sectors)
	num := func(n uint64) string {
		if n == never {
			return "–"
		}
		return fmt.Sprint(n)
	}
	from := max(0, len(r.vals)-12)
	for _, v := range r.vals[from:] {
		fmt.Fprintf(&b, "\n    value %d epoch %d: invoked %d, answered %s, by %s, seen %s to %s, read %v, durable %v", v.id, v.epoch, v.inv, num(v.done),
			num(v.deadline), num(v.first), num(v.last), v.read, v.covered)
	}
	return b.String()
}
