// This file decides when a store opens without the blocks that its disk cannot read. That may lose data
// permanently, so Open fails until the same blocks have stayed unreadable in all attempts for a while.

package mount

import (
	"fmt"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// The more blocks fail, the more there is to lose, and the less likely the cause is a bad sector.
const (
	patiencePerBlock = time.Minute
	maxPatience      = 10 * time.Minute
)

// failingSince says since when the block at each offset has been unreadable.
type failingSince map[int64]time.Time

// storeAt identifies a store, and not a copy of it.
type storeAt struct {
	id   ids.StoreID
	path string
}

// unreadable maps a storeAt to its failingSince, if its last Open failed for them. A new process starts
// the wait again.
var unreadable sync.Map

// awaitUnreadable returns the store.Config.Unreadable of one attempt to open a store.
func awaitUnreadable(key storeAt) func(offsets []int64) error {
	last, _ := unreadable.LoadAndDelete(key)
	earlier, _ := last.(failingSince)
	return func(offsets []int64) error {
		patience := min(time.Duration(len(offsets))*patiencePerBlock, maxPatience)
		now, since, wait := time.Now(), failingSince{}, false
		for _, off := range offsets {
			if since[off] = earlier[off]; since[off].IsZero() {
				since[off] = now
			}
			wait = wait || now.Sub(since[off]) < patience
		}
		if !wait {
			return nil
		}
		unreadable.Store(key, since)
		return Refuse(status.IO, fmt.Sprintf("the disk cannot read %d of the store's blocks, the first at byte %d", len(offsets), offsets[0]),
			fmt.Sprintf("check the disk and its connection; the host keeps trying, and opens the store without these blocks if they stay unreadable for %d min", patience/time.Minute))
	}
}
