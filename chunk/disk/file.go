// This file implements File, the Disk for regular files and block devices.

package disk

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/fifo"
	"github.com/cairnstore/cairn/internal/loop"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	readers     = 16
	writers     = 4
	maxIOVector = 1024     // IOV_MAX of Linux
	largeBytes  = 64 << 10 // an operation of this size justifies waking a worker
)

// maxQueued limits the operations waiting in each lane. Further ones fail with Unavailable. A store
// has a few writes and one sync in flight. It has at most one discard or allocation per segment,
// and at most 263,172 segments.
var maxQueued = [lanes]int{laneWrite: 4096, laneSync: 4096, laneSpace: 1 << 19, laneRead: 4096}

// File is a Disk in a regular file or on a block device. Operations of one kind never wait for
// those of another, so a hang in one kind only delays its own completions. ReadNow reads from the
// page cache.
//
// Each kind of operation has a queue, called a lane. A crew is a pool of worker goroutines that
// serves one or two lanes. A small operation submitted while a worker of its crew is running a Done
// callback waits for that worker to return, so the sync that follows a write wakes no goroutine.
// Direct writes, syncs and Prompt reads that are submitted on an event loop usually need no worker (async.go).
type File struct {
	k        kernel
	f        *os.File // buffered I/O
	direct   *os.File // direct I/O; nil if the file system does not support it
	fd       int      // of f
	directFD int
	size     atomic.Int64
	device   bool
	left     headroom
	wg       sync.WaitGroup

	cacheStale atomic.Bool // see BypassCache

	mu     sync.Mutex // guards the fields below, and the crews
	keep   bool       // see Reserve
	crews  [crews]crew
	queue  [lanes]fifo.Queue[*Op]
	busy   [lanes]int // operations in progress
	async  async
	begun  []begunOp
	took   Latency
	syncs  syncTotals
	closed bool
}

const (
	laneSync = iota // first, because a client waits for it
	laneWrite
	laneSpace
	laneRead
	lanes
)

var laneOf = [kinds]int{Read: laneRead, Write: laneWrite, Sync: laneSync, Discard: laneSpace, Allocate: laneSpace}

// width is the maximum number of concurrent operations in each lane.
var width = [lanes]int{laneWrite: writers, laneSync: 1, laneSpace: 1, laneRead: readers}

const (
	crewLog = iota
	crewSpace
	crewRead
	crews
)

var crewOf = [lanes]int{laneWrite: crewLog, laneSync: crewLog, laneSpace: crewSpace, laneRead: crewRead}

// crew is a pool of workers. It has one more than the total width of its lanes, so that every
// operation that may start finds a worker while another worker is in a Done callback.
type crew struct {
	idle *sync.Cond
	done int // workers in Done; each checks for work afterwards
}

var (
	_ Disk      = (*File)(nil)
	_ Immediate = (*File)(nil)
)

// Create durably creates a sparse file of size bytes and opens it. If the file exists, the error
// matches os.ErrExist.
func Create(path string, size int64) (*File, error) { return create(linux{}, path, size) }

func create(k kernel, path string, size int64) (*File, error) {
	f, err := k.open(path, os.O_RDWR|os.O_CREATE|os.O_EXCL)
	if err != nil {
		return nil, fmt.Errorf("create store file: %w", err)
	}
	if err = k.truncate(f, size); errors.Is(err, unix.EFBIG) {
		err = errFileTooLarge
	}
	if err == nil {
		err = k.fsync(f)
	}
	if err == nil {
		err = syncDir(k, filepath.Dir(path))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("size store file %s: %w", path, err), k.close(f), k.remove(path))
	}
	d, err := start(k, f, path, os.O_RDWR)
	if err != nil {
		return nil, errors.Join(err, k.remove(path))
	}
	return d, nil
}

// syncDir makes the entries of a directory durable.
func syncDir(k kernel, path string) error {
	d, err := k.open(path, os.O_RDONLY)
	if err != nil {
		return err
	}
	return errors.Join(k.fsync(d), k.close(d))
}

// Open opens an existing file or block device. It fails with status.Held if the file is already
// open, in this or another process, or if the device is mounted.
func Open(path string) (*File, error) { return open(linux{}, path) }

// OpenReadOnly opens an existing file or device for reading. Writes fail. It takes a shared lock,
// which excludes writers but not other readers.
func OpenReadOnly(path string) (*File, error) { return openAs(linux{}, path, os.O_RDONLY) }

func open(k kernel, path string) (*File, error) { return openAs(k, path, os.O_RDWR) }

func openAs(k kernel, path string, mode int) (*File, error) {
	f, err := k.open(path, mode)
	if err != nil {
		return nil, fmt.Errorf("open store file: %w", err)
	}
	return start(k, f, path, mode)
}

// start takes ownership of f, even if it fails.
func start(k kernel, f *os.File, path string, mode int) (_ *File, err error) {
	d := &File{k: k, f: f, fd: int(f.Fd())}
	defer func() {
		if err != nil {
			err = errors.Join(err, d.closeFiles())
		}
	}()
	if err := k.lock(f); errors.Is(err, unix.EWOULDBLOCK) {
		return nil, errHeld(path)
	} else if err != nil {
		return nil, fmt.Errorf("lock store file %s: %w", path, err)
	}
	var size int64
	if size, d.device, err = k.size(f); err != nil {
		return nil, fmt.Errorf("size of %s: %w", path, err)
	}
	d.size.Store(size)
	// The /proc path refers to the same open file even if it was renamed. On a device, O_EXCL stops
	// the kernel from mounting it and fails if it is already mounted.
	flags := mode | unix.O_DIRECT
	if d.device {
		flags |= os.O_EXCL
	}
	d.direct, err = k.open(fmt.Sprintf("/proc/self/fd/%d", d.fd), flags)
	switch {
	case err == nil:
		d.directFD = int(d.direct.Fd())
		if !lockDirect(d.direct, mode) {
			return nil, errHeld(path)
		}
	case errors.Is(err, unix.EBUSY):
		return nil, status.Errorf(status.Held, "device %s is in use, possibly mounted: unmount it first", path)
	case errors.Is(err, unix.EINVAL) && !d.device:
		d.direct = nil // an in-memory file system
	default:
		return nil, fmt.Errorf("open %s for direct I/O: %w", path, err)
	}
	d.setUpAsync()
	members := [crews]int{1, 1, 1}
	for lane, n := range width {
		members[crewOf[lane]] += n
	}
	for c, n := range members {
		d.crews[c].idle = sync.NewCond(&d.mu)
		for range n {
			d.wg.Add(1)
			go d.work(c)
		}
	}
	return d, nil
}

// Size returns the size in bytes.
func (d *File) Size() int64 { return d.size.Load() }

// Device reports whether this is a block device.
func (d *File) Device() bool { return d.device }

// HasDirect reports whether direct I/O is available.
func (d *File) HasDirect() bool { return d.direct != nil }

// Reserve allocates the file's whole size, so that other users of the file system cannot fill it up
// and stop this store. From then on Discard fails with EOPNOTSUPP. Reserve returns NoSpace if there
// is not enough free space, and does nothing for a device.
func (d *File) Reserve() error {
	if d.device {
		return nil
	}
	if err := d.k.allocate(d.fd, 0, d.Size()); errors.Is(err, unix.ENOSPC) {
		return status.Errorf(status.NoSpace, "the file system has too little free space for a store of %d bytes: make the store smaller, or thin", d.Size())
	} else if err != nil {
		return status.Errorf(status.IO, "reserve %d bytes for the store: %w", d.Size(), err)
	}
	if err := d.k.fsync(d.f); err != nil {
		return status.Errorf(status.IO, "sync the reserved store file: %w", err)
	}
	d.mu.Lock()
	d.keep = true
	d.mu.Unlock()
	return nil
}

// Extend durably grows the file and, if reserve is set, allocates the new part. It does not apply
// to devices, which the operating system resizes. No operation may be in flight. If there is too
// little space to reserve, Extend returns NoSpace and leaves the file unchanged.
func (d *File) Extend(size int64, reserve bool) error {
	if d.device || size < d.Size() {
		return status.Errorf(status.Invalid, "the store's file has %d bytes and cannot be extended to %d", d.Size(), size)
	}
	if reserve {
		err := d.k.allocate(d.fd, d.Size(), size-d.Size())
		if err != nil { // release any space allocated beyond the end of the file
			err = errors.Join(err, d.k.truncate(d.f, d.Size()))
		}
		if errors.Is(err, unix.ENOSPC) {
			return status.Errorf(status.NoSpace, "the file system has too little free space for %d more bytes: free some space, or add a store", size-d.Size())
		} else if errors.Is(err, unix.EFBIG) {
			return errFileTooLarge
		} else if err != nil {
			return status.Errorf(status.IO, "reserve %d bytes for the store: %w", size-d.Size(), err)
		}
	}
	if err := d.k.truncate(d.f, size); errors.Is(err, unix.EFBIG) {
		return errFileTooLarge
	} else if err != nil {
		return status.Errorf(status.IO, "extend the store file to %d bytes: %w", size, err)
	}
	if err := d.k.fsync(d.f); err != nil {
		return status.Errorf(status.IO, "sync the extended store file: %w", err)
	}
	d.size.Store(size)
	return nil
}

// errFileTooLarge explains EFBIG.
var errFileTooLarge = status.Errorf(status.TooBig, "the file system does not allow a file of that size (on ext4, it must be below 16 TiB): "+
	"use a smaller size and add more stores, or use XFS or a block device")

// Close waits for submitted operations and closes the file.
func (d *File) Close() error {
	d.mu.Lock()
	d.closed = true
	d.wakeAll()
	d.mu.Unlock()
	d.wg.Wait()
	return d.closeFiles()
}

func (d *File) wakeAll() {
	for c := range d.crews {
		d.crews[c].idle.Broadcast()
	}
}

func (d *File) closeFiles() error {
	err := d.k.close(d.f)
	if d.direct != nil {
		err = errors.Join(err, d.k.close(d.direct))
	}
	return err
}

// Submit starts op.
func (d *File) Submit(op *Op) {
	if err := op.checkBounds(d.Size()); err != nil {
		op.Done(err)
		return
	}
	lane := laneOf[op.Kind]
	op.submitted = now()
	d.mu.Lock()
	if d.closed || d.queue[lane].Len() >= maxQueued[lane] {
		d.mu.Unlock()
		op.Done(status.Errorf(status.Unavailable, "the disk is closed or has %d operations of this kind waiting", maxQueued[lane]))
		return
	}
	if !d.offerToLoop(op) {
		d.enqueue(op)
	}
	d.mu.Unlock()
}

// enqueue leaves op to the workers. The caller must hold d.mu.
func (d *File) enqueue(op *Op) {
	lane := laneOf[op.Kind]
	d.queue[lane].Add(op)
	if c := &d.crews[crewOf[lane]]; d.busy[lane] < width[lane] && (c.done == 0 || total(op.Bufs) >= largeBytes) {
		c.idle.Signal()
		loop.HandOver()
	}
}

// ready returns a lane of the crew in which an operation can start.
func (d *File) ready(crew int) (lane int, ok bool) {
	for lane := range d.queue {
		if crewOf[lane] == crew && d.queue[lane].Len() > 0 && d.busy[lane] < width[lane] {
			return lane, true
		}
	}
	return 0, false
}

// ReadNow implements Immediate. It succeeds if the whole range is in the page cache.
func (d *File) ReadNow(b []byte, off int64) bool {
	if d.cacheStale.Load() {
		return false
	}
	n, err := unix.Preadv2(d.fd, [][]byte{b}, off, unix.RWF_NOWAIT)
	return err == nil && n == len(b)
}

// work is the main loop of a worker.
func (d *File) work(crew int) {
	defer d.wg.Done()
	d.mu.Lock()
	defer d.mu.Unlock()
	for {
		lane, ok := d.ready(crew)
		if !ok && d.closed && d.async.inFlight == 0 {
			return
		}
		if !ok {
			d.crews[crew].idle.Wait()
			continue
		}
		op, err := d.perform(lane)
		d.finish(crew, op, err)
	}
}

// perform runs the next operation of a lane. It releases d.mu during the I/O.
func (d *File) perform(lane int) (*Op, error) {
	op, keep := d.queue[lane].Take(), d.keep
	d.busy[lane]++
	d.begin(op, now())
	if _, more := d.ready(crewOf[lane]); more {
		d.crews[crewOf[lane]].idle.Signal()
	}
	d.mu.Unlock()
	err := d.wrapError(op, d.run(op, keep))
	counted, took := d.took.histogramOf(op), now()-op.submitted
	d.mu.Lock()
	if counted != nil {
		counted.Add(took)
	}
	d.end(op)
	d.busy[lane]--
	return op, err
}

// finish calls Done with d.mu released. The caller must check for more work afterwards.
func (d *File) finish(crew int, op *Op, err error) {
	d.crews[crew].done++
	d.mu.Unlock()
	op.Done(err)
	d.mu.Lock()
	d.crews[crew].done--
}

// wrapError adds a status kind, the operation and its offset to a system error.
func wrapError(op *Op, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT):
		return status.Errorf(status.NoSpace, "%s at %d: the file system under the store is full: %w", op.Kind, op.Off, err)
	default:
		return status.Errorf(status.IO, "%s at %d: %w", op.Kind, op.Off, err)
	}
}

// wrapError knows that a device has no file system below it. Linux also returns ENOSPC for a write beyond
// the end of a device, and one that has been removed has the size 0.
func (d *File) wrapError(op *Op, err error) error {
	if d.device && errors.Is(err, unix.ENOSPC) {
		return status.Errorf(status.NoSpace, "%s at %d: the device is gone, has shrunk, or its thin pool is full: %w", op.Kind, op.Off, err)
	}
	return wrapError(op, err)
}

func (d *File) run(op *Op, keep bool) error {
	switch op.Kind {
	case Sync:
		return d.k.fdatasync(d.fd)
	case Discard:
		if keep {
			return unix.EOPNOTSUPP
		}
		if d.device {
			return d.k.blkdiscard(d.fd, op.Off, op.Len)
		}
		return d.k.punch(d.fd, op.Off, op.Len)
	case Allocate:
		if keep || d.device {
			return nil
		}
		if err := d.allocate(op); !errors.Is(err, unix.EOPNOTSUPP) {
			return err
		}
		return nil // this file system cannot preallocate
	case Read:
		if d.cacheStale.Load() && !(op.Direct && op.aligned()) {
			return d.readPastCache(op)
		}
		return d.transfer(op, d.k.read)
	default:
		if op.Durable {
			return d.transfer(op, d.k.writeDurably)
		}
		return d.transfer(op, d.k.write)
	}
}

// transfer repeats a vectored system call until all bytes are transferred.
func (d *File) transfer(op *Op, call func(int, [][]byte, int64) (int, error)) error {
	fd := d.fd
	if op.Direct && d.direct != nil && op.aligned() {
		fd = d.directFD
	}
	return d.transferOn(fd, op.Bufs, op.Off, call)
}

func (d *File) transferOn(fd int, bufs [][]byte, off int64, call func(int, [][]byte, int64) (int, error)) error {
	own := false
	for len(bufs) > 0 {
		n, err := call(fd, bufs[:min(len(bufs), maxIOVector)], off)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return err
		}
		if n == 0 {
			return io.ErrUnexpectedEOF
		}
		off += int64(n)
		for len(bufs) > 0 && n >= len(bufs[0]) {
			n -= len(bufs[0])
			bufs = bufs[1:]
		}
		if n > 0 {
			if !own {
				bufs, own = append([][]byte(nil), bufs...), true // do not modify op.Bufs
			}
			bufs[0] = bufs[0][n:]
			fd = d.fd // the remainder may be unaligned
		}
	}
	return nil
}
