// This file keeps the last administrator from losing access by mistake.

package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// lastAdminFormat is the first state version in which keepingAdmin refuses.
const lastAdminFormat = 9

// keepingAdmin returns a handler that refuses a change of the key list after which no administrator has
// a valid key. It admits callers who need no key to return: root on a metadata node, and a provider's users.
func keepingAdmin[Op any](change func(*apply, Op) (*pb.Result, error)) func(*apply, Op) (*pb.Result, error) {
	return func(a *apply, op Op) (res *pb.Result, err error) {
		if FormatOf(a.kv) < lastAdminFormat || a.cmd.LastAdmin || !IsPerson(a.cmd.Owner) || a.isProviderName(a.cmd.Owner) || !a.hasAdmin() {
			return change(a, op)
		}
		err = a.atomically(func(a *apply) error {
			if res, err = change(a, op); err != nil || a.hasAdmin() {
				return err
			}
			return status.Errorf(status.Held, "that would lock out the last administrator, and afterwards only root on a metadata node could manage users: "+
				"let another administrator log in first, or add --force")
		})
		return res, err
	}
}

func (a *apply) hasAdmin() bool {
	return slices.ContainsFunc(TrustOf(a.kv).GetKeys(), func(id *pb.Identity) bool {
		return id.Role == "admin" && id.RemovedUnixNs == 0 && !overdue(id, a.now)
	})
}
