// This file implements the shared memory through which a guard publishes its epoch and lease.

package guard

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// Page is memory shared by a host's guard and the host process. Like the guests, it outlives both
// processes but not a reboot. It is not backed by a disk.
type Page struct {
	b []byte
}

// The words of a page.
const (
	pageVersion = iota // 0: never written
	pageEpoch          // the epoch in which guests may run; 0: none, and no guest may start
	pageUntil          // lease expiry in nanoseconds of CLOCK_BOOTTIME
	pageWords
)

// pageBytes is the size of a page. The host's directory path follows the words.
const pageBytes = 8 << 10

// pagePath returns the path of the page of the host with the given directory.
func pagePath(cluster, dir string) (string, error) {
	boot, err := linux.BootID() // distinguishes boots even if the run directory is not a tmpfs
	if err != nil {
		return "", err
	}
	sum := sha256.Sum256([]byte(boot + cluster + dir))
	return filepath.Join(keyring.RunDir(), fmt.Sprintf("guard-%x", sum[:8])), nil
}

// OpenPage opens a host's page, creating it if needed.
func OpenPage(cluster, dir string) (*Page, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	path, err := pagePath(cluster, dir)
	if err == nil {
		err = os.MkdirAll(filepath.Dir(path), 0o700)
		removeStalePages(filepath.Dir(path))
	}
	if err != nil {
		return nil, fmt.Errorf("cannot share memory with the fencing agent: %w", err)
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, fmt.Errorf("cannot share memory with the fencing agent: %w", err)
	}
	p := &Page{}
	if err = f.Truncate(pageBytes); err == nil {
		p.b, err = unix.Mmap(int(f.Fd()), 0, pageBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, fmt.Errorf("cannot share memory with the fencing agent: %w", err)
	}
	if v := p.word(pageVersion).Load(); v > 1 {
		return nil, errors.Join(status.Errorf(status.Unsupported, "the fencing agent of %s runs a newer version of cairn: run the host process with the same version", dir), p.Close())
	}
	copy(p.b[pageWords*8:], dir+"\x00")
	return p, nil
}

// removeStalePages removes the pages of hosts whose directories no longer exist.
func removeStalePages(run string) {
	files, _ := filepath.Glob(filepath.Join(run, "guard-*")) // the pattern is valid
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil || len(b) != pageBytes {
			continue
		}
		dir, _, _ := strings.Cut(string(b[pageWords*8:]), "\x00")
		if _, err := os.Stat(dir); dir != "" && errors.Is(err, os.ErrNotExist) {
			_ = os.Remove(f) // on failure, another process has removed it or a later one will
		}
	}
}

func (p *Page) word(i int) *atomic.Uint64 { return (*atomic.Uint64)(unsafe.Pointer(&p.b[8*i])) }

// Epoch returns the epoch in which guests may run, or 0 if there is none.
func (p *Page) Epoch() uint64 { return p.word(pageEpoch).Load() }

// Until returns the expiry of the guests' lease as CLOCK_BOOTTIME.
func (p *Page) Until() time.Duration { return time.Duration(p.word(pageUntil).Load()) }

// LeaseCap returns the time until which the host's gateway may serve reads without confirmation,
// because other hosts rely on the expiry of the guard's lease. There is no cap until a guard has
// run.
func (p *Page) LeaseCap() time.Duration {
	if !p.written() {
		return math.MaxInt64
	}
	return p.Until()
}

// written reports whether a guard has run since the last boot.
func (p *Page) written() bool { return p.word(pageVersion).Load() != 0 }

func (p *Page) begin(epoch uint64) {
	p.word(pageUntil).Store(0)
	p.word(pageEpoch).Store(epoch)
	p.word(pageVersion).Store(1)
}

func (p *Page) extend(until time.Duration) { p.word(pageUntil).Store(uint64(until)) }

// Close unmaps the page.
func (p *Page) Close() error { return unix.Munmap(p.b) }
