// This file reads the conditions that hosts report for their stores.

package reason

import "github.com/cairnstore/cairn/proto/pb"

// StoreWorks reports whether a store serves requests, though it may have no space for new blocks.
func StoreWorks(u *pb.StoreUsage) bool {
	return u.GetCondition() == pb.StoreUsage_OK || u.GetCondition() == pb.StoreUsage_NO_SPACE
}
