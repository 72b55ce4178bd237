// This file maps the memory that a front end shares, and translates the guest's addresses.

package vhost

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

const pageBytes = 4096

// fileID identifies a file.
type fileID struct{ dev, ino uint64 }

// sealed returns the identity and size of a memfd. It refuses a file on which an access could raise
// SIGBUS: one that can shrink, or one of huge pages, which the front end can free and use up.
func sealed(fd int) (id fileID, size uint64, err error) {
	if seals, err := unix.FcntlInt(uintptr(fd), unix.F_GET_SEALS, 0); err != nil || seals&unix.F_SEAL_SHRINK == 0 {
		return id, 0, invalid("shared memory must be a memfd that is sealed against shrinking")
	}
	var st unix.Stat_t
	var fs unix.Statfs_t
	if err := errors.Join(unix.Fstat(fd, &st), unix.Fstatfs(fd, &fs)); err != nil {
		return id, 0, err
	}
	if fs.Type != unix.TMPFS_MAGIC {
		return id, 0, invalid("shared memory must not consist of huge pages")
	}
	return fileID{st.Dev, st.Ino}, uint64(st.Size), nil
}

// mapSealed maps size bytes at the start of a memfd. The size is a multiple of 8, so that the aligned
// word around any byte can be accessed atomically.
func mapSealed(fd int, size, limit uint64) ([]byte, error) {
	_, has, err := sealed(fd)
	if err != nil {
		return nil, err
	}
	if size == 0 || size%8 != 0 || size > min(has, limit) {
		return nil, invalid("cannot map %d bytes of shared memory: the file has %d, and the limit is %d", size, has, limit)
	}
	b, err := unix.Mmap(fd, 0, int(size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}
	if err := unix.Madvise(b, unix.MADV_DONTDUMP); err != nil { // a core dump must not contain guests
		return nil, errors.Join(os.NewSyscallError("madvise", err), unmap(b))
	}
	return b, nil
}

func unmap(b []byte) error {
	if b == nil {
		return nil
	}
	return os.NewSyscallError("munmap", unix.Munmap(b))
}

// guarded calls f, which uses shared memory, and returns an error if that raises SIGBUS. Even a sealed file
// does when the kernel cannot provide one of its pages, or the memory is faulty.
func guarded(f func()) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		p := recover()
		if fault, ok := p.(interface{ Addr() uintptr }); ok {
			err = fmt.Errorf("the guest's memory is not accessible at %#x", fault.Addr())
		} else if p != nil {
			panic(p)
		}
	}()
	f()
	return nil
}

// region is an entry of the memory table: a part of the guest's memory and its two addresses.
type region struct {
	guest uint64 // physical address, as in descriptors
	user  uint64 // address in the front end, as in SET_VRING_ADDR
	mem   []byte
}

// table is a memory table. All regions are parts of one mapping, which lasts as long as the
// connection, so a new table does not invalidate the memory of a request in flight.
type table []region

// parseTable decodes the body of SET_MEM_TABLE for the mapping of the file that its regions are in.
//
//	0  u32 regions   8  for each: u64 guest address, u64 bytes, u64 user address, u64 offset in the file
func parseTable(body, file []byte) (t table, err error) {
	if n := uint64(le.Uint32(body)); uint64(len(body)) != 8+n*regionBytes {
		return nil, invalid("a memory table of %d regions has %d bytes", n, len(body))
	}
	for b := body[8:]; len(b) > 0; b = b[regionBytes:] {
		guest, size, user, off := le.Uint64(b), le.Uint64(b[8:]), le.Uint64(b[16:]), le.Uint64(b[24:])
		if off > uint64(len(file)) || size > uint64(len(file))-off || guest+size < guest || user+size < user {
			return nil, invalid("a memory region of %d bytes at offset %d is outside its file or the address space", size, off)
		}
		t = append(t, region{guest, user, file[off : off+size : off+size]})
	}
	return t, nil
}

// atGuest returns the memory from a guest address to the end of its region, or nil.
func (t table) atGuest(addr uint64) []byte {
	for _, r := range t {
		if off := addr - r.guest; off < uint64(len(r.mem)) {
			return r.mem[off:]
		}
	}
	return nil
}

// atUser returns n bytes at an address of the front end, or nil unless they are aligned and in one
// region.
func (t table) atUser(addr uint64, n int, align uintptr) []byte {
	for _, r := range t {
		if off := addr - r.user; off < uint64(len(r.mem)) {
			if b := r.mem[off:]; len(b) >= n && uintptr(unsafe.Pointer(&b[0]))%align == 0 {
				return b[:n:n]
			}
		}
	}
	return nil
}

// dirtyLog has a bit for each page of the guest's memory. During a live migration the front end
// sends the marked pages again. A nil log marks nothing.
type dirtyLog []byte

// logBytes bounds the log of a guest, whose addresses include holes of up to 1 TiB.
func logBytes(memoryBytes uint64) uint64 {
	return (memoryBytes+min(memoryBytes, 1<<40))/(8*pageBytes) + 1<<20
}

// mark records that n > 0 bytes at a guest address have been written.
func (l dirtyLog) mark(addr uint64, n int) {
	for page := addr / pageBytes; page <= (addr+uint64(n)-1)/pageBytes && page/8 < uint64(len(l)); page++ {
		word32(l, int(page/32*4)).Or(1 << (page % 32))
	}
}

// word32 and word64 return the aligned word at b[off]. Like the guests, hosts are little-endian.
func word32(b []byte, off int) *atomic.Uint32 {
	return (*atomic.Uint32)(unsafe.Pointer(&b[off : off+4][0]))
}
func word64(b []byte, off int) *atomic.Uint64 {
	return (*atomic.Uint64)(unsafe.Pointer(&b[off : off+8][0]))
}

// index is a 16-bit field that the guest accesses concurrently. Go has no atomic operations of that
// size, so it uses the aligned 32-bit word that contains the field.
type index struct {
	word  *atomic.Uint32
	shift uintptr
}

func indexAt(b []byte, off int) index {
	p := unsafe.Pointer(&b[off])
	odd := uintptr(p) & 2
	return index{(*atomic.Uint32)(unsafe.Add(p, -int(odd))), 8 * odd}
}

func (x index) load() uint16 { return uint16(x.word.Load() >> x.shift) }

// store adds the difference, which leaves the other half of the word alone. A compare-and-swap loop
// would let the guest keep it spinning.
func (x index) store(v uint16) { x.word.Add((uint32(v) - uint32(x.load())) << x.shift) }
