// This file keeps the last administrator from losing access by mistake.

package state

import (
	"cmp"
	"math"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// lastAdminFormat is the first state version in which keepingAdmin refuses.
const lastAdminFormat = 9

// adminNotice is how long an administrator's key must stay valid to take the place of one that lasts longer.
const adminNotice = int64(24 * time.Hour)

// keepingAdmin returns a handler that refuses a change of the key list after which no administrator has
// such a key. It admits callers who need no key to return: root on a metadata node, and a provider's users.
func keepingAdmin[Op any](change func(*apply, Op) (*pb.Result, error)) func(*apply, Op) (*pb.Result, error) {
	return func(a *apply, op Op) (res *pb.Result, err error) {
		if FormatOf(a.kv) < lastAdminFormat || a.cmd.LastAdmin || !IsPerson(a.cmd.Owner) || a.isProviderName(a.cmd.Owner) {
			return change(a, op)
		}
		needed := min(a.adminUntil(), a.now+adminNotice)
		err = a.atomically(func(a *apply) error {
			if res, err = change(a, op); err != nil || a.adminUntil() >= needed {
				return err
			}
			return status.Errorf(status.Held, "that would lock out the last administrator, and afterwards only root on a metadata node could manage users: "+
				"let another administrator log in first, or add --force")
		})
		return res, err
	}
}

// adminUntil returns the time at which the last key of an administrator expires, or now if none is valid.
func (a *apply) adminUntil() int64 {
	until := a.now
	for _, id := range TrustOf(a.kv).GetKeys() {
		if id.Role == "admin" && id.RemovedUnixNs == 0 {
			until = max(until, cmp.Or(id.UntilUnixNs, math.MaxInt64))
		}
	}
	return until
}
