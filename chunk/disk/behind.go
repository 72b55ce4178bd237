package disk

import (
	"sync/atomic"

	"golang.org/x/sys/unix"

	system "github.com/cairnstore/cairn/proto/linux"
)

// behindBytes is how much is written into the page cache before the kernel is asked to write it out.
const behindBytes = 1 << 20

// behind keeps the page cache from gathering what a sync has to wait for: a guest's flush, and
// the opening after a kill. A log is not written over, so this costs the disk no further byte.
// It promises nothing, and a write that fails is reported by the next sync.
type behind struct {
	bytes atomic.Int64  // written since the kernel was last asked
	due   chan struct{} // closed when nothing is written any more
	done  chan struct{}
}

// writeOut has the kernel begin to write what a file has in the page cache.
func writeOut(fd int) {
	system.Blocking(unix.SYS_SYNC_FILE_RANGE, uintptr(fd), 0, 0, unix.SYNC_FILE_RANGE_WRITE, 0)
}

func (b *behind) start(ask func()) {
	b.due, b.done = make(chan struct{}, 1), make(chan struct{})
	go func() {
		defer close(b.done)
		for range b.due {
			ask()
		}
	}()
}

// wrote is called by one writer at a time, and waits for nothing.
func (b *behind) wrote(n int64) {
	if b.bytes.Add(n) < behindBytes {
		return
	}
	b.bytes.Store(0)
	select {
	case b.due <- struct{}{}:
	default:
	}
}

func (b *behind) stop() {
	close(b.due)
	<-b.done
}
