// This file implements borrowing: a temporary attachment for the duration of one operation.

package volumeops

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/nbd"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// An operation that needs a volume's gateway borrows the volume. A host serves it for as long as
// the operation's gRPC stream stays open, and then decides on its own whether to detach it (see
// BorrowVolume in package gateway). So an operation never takes a volume away from another user,
// even if it fails.

const (
	RetryDelay       = 200 * time.Millisecond // delay between retries
	reconnectTimeout = 30 * time.Second       // how long to retry after losing the host in the middle of an operation
	borrowTries      = 10                     // retries of one read, each on a new connection
)

// loan is a volume, or VOLUME@SNAPSHOT, that an operation has borrowed.
type loan struct {
	uri, host string
	end       func() // returns the volume; must be called, and is idempotent

	ticket   string // opens the volume through the host's control port
	socketID []byte // identifies the socket in uri
}

// loanMode says whether a command writes to the volume that it borrows.
type loanMode bool

const (
	forReading loanMode = false
	forWriting loanMode = true
)

// borrow borrows a volume from the host where it is attached. If it is detached, borrow picks the
// best host that also has the given encryption keys.
func (s VolumeService) borrow(ctx context.Context, name string, mode loanMode, keys ...string) (*loan, error) {
	for ; ; linux.Sleep(ctx, RetryDelay) {
		base, snapshot := ids.ParseName(name)
		v, err := s.Meta.Volume(ctx, base)
		if err != nil {
			return nil, err
		}
		if base != name {
			asSnapshot(v, snapshot)
		} else if err := state.CheckNotStandby("volume", v.Name, v.Owner); err != nil {
			return nil, err
		}
		host := s.WorkerHost // a worker can open only the NBD socket of its own host
		if s.TaskRun == nil || base == name && v.Owner != s.TaskRun.Owner() {
			if host, err = s.ChooseHost(ctx, v, false, keys...); err != nil {
				return nil, err
			}
		}
		l, err := s.borrowFrom(ctx, host, name, mode)
		if status.Of(err) != status.Held || ctx.Err() != nil { // Held: it has just been attached on another host
			return l, hintIfHolderDown(err, v, host)
		}
	}
}

// borrowFrom borrows a volume from one host.
func (s VolumeService) borrowFrom(ctx context.Context, host, name string, mode loanMode) (*loan, error) {
	h, err := s.Meta.Host(ctx, host)
	if err != nil {
		return nil, err
	}
	conn, err := s.Meta.DialHost(h.Host)
	if err != nil {
		return nil, err
	}
	// The stream outlives ctx, so that an interrupted command also returns the volume.
	sctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	begun := context.AfterFunc(ctx, cancel)
	var st grpc.BidiStreamingClient[pb.BorrowRequest, pb.BorrowReply]
	rep, err := metaclient.AskHost(ctx, h.Host, conn, func(hc pb.HostControlClient, _ context.Context, q *pb.BorrowRequest, _ ...grpc.CallOption) (rep *pb.BorrowReply, err error) {
		if st, err = hc.BorrowVolume(sctx); err != nil {
			return nil, err
		}
		if err = st.Send(q); err != nil && !errors.Is(err, io.EOF) { // after EOF, Recv returns the cause
			return nil, err
		}
		return st.Recv()
	}, &pb.BorrowRequest{Volume: name, By: s.Who, Write: bool(mode)})
	if err == nil && !begun() {
		err = status.Errorf(status.Timeout, "timed out waiting for volume %s to be served: %w", name, context.Cause(ctx))
	}
	if err != nil {
		cancel()
		return nil, errors.Join(err, conn.Close())
	}
	return &loan{uri: rep.Uri, host: host, ticket: rep.Ticket, socketID: rep.SocketId, end: sync.OnceFunc(func() {
		defer cancel()
		late := time.AfterFunc(admin.ShortWait, cancel)
		defer late.Stop()
		err := st.CloseSend()
		if err == nil {
			if rep, err = st.Recv(); err == nil {
				err = status.New(status.Kind(rep.Status), rep.Detail)
			}
		}
		if err = errors.Join(err, conn.Close()); err != nil {
			s.Say("volume %s is still attached; host %s will retry the detach automatically: %v", name, host, err)
		}
	})}, nil
}

// WhileAttached borrows a volume and calls f with the host that serves it. If f fails and the
// volume has been attached on another host in the meantime, f is called again for that host. keys
// are additional encryption keys that f needs on the host.
func (s VolumeService) WhileAttached(ctx context.Context, name string, f func(host string) error, keys ...string) error {
	for {
		l, err := s.borrow(ctx, name, forReading, keys...)
		if err != nil {
			return err
		}
		err = f(l.host)
		l.end()
		if err == nil || ctx.Err() != nil {
			return err
		}
		v, verr := s.Meta.Volume(ctx, name)
		if verr != nil || v.HolderHost == "" || v.HolderHost == l.host || v.Maintenance {
			return err
		}
	}
}

// Reader gives read access to a volume.
type Reader interface {
	io.ReaderAt
	Size() uint64
	// Extents describes the allocation of n bytes at off, or of their beginning. It returns nothing
	// if that is not known.
	Extents(off, n uint64) []nbd.Extent
}

// WithDevice opens a volume over NBD while f reads it. If the volume moves to another host or its
// host restarts, the reader reconnects transparently.
func (s VolumeService) WithDevice(ctx context.Context, name string, f func(Reader) error) error {
	return s.withLent(ctx, name, func(r *LentReader) error { return f(r) })
}

func (s VolumeService) withLent(ctx context.Context, name string, f func(*LentReader) error) error {
	r := &LentReader{s: s.Session, ctx: ctx, name: name}
	if err := r.open(); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, r.abort)()
	r.size = r.dev.Size()
	err := f(r)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.close()
	return err
}

// LentReader reads a borrowed volume, and borrows it again when the connection is lost.
type LentReader struct {
	s    *admin.Session
	ctx  context.Context
	name string
	size uint64
	of   SnapshotKey // what the name meant when it was first opened; a volume has layer 0

	mu  sync.Mutex // guards the fields below
	l   *loan
	dev *nbdclient.Client
}

func (r *LentReader) Size() uint64 { return r.size }

// Extents implements Reader.
func (r *LentReader) Extents(off, n uint64) []nbd.Extent {
	r.mu.Lock()
	dev := r.dev
	r.mu.Unlock()
	if !dev.HasBlockStatus() {
		return nil
	}
	extents, _ := dev.BlockStatus(off, n) // the read that follows reconnects or reports the error
	return extents
}

// ReadAt implements io.ReaderAt.
func (r *LentReader) ReadAt(p []byte, off int64) (int, error) {
	for tries := 0; ; tries++ {
		r.mu.Lock()
		dev := r.dev
		r.mu.Unlock()
		n, err := dev.ReadAt(p, off)
		switch status.Of(err) {
		case status.Unavailable, status.Unknown, status.Shutdown, status.Permission: // that host no longer serves it
		default:
			return n, err
		}
		if tries == borrowTries || r.ctx.Err() != nil {
			return n, err
		}
		if again := r.reopen(dev); again != nil {
			return n, fmt.Errorf("%w; cannot open the volume again: %v", err, again)
		}
	}
}

// reopen replaces a lost connection, unless another goroutine has already done so.
func (r *LentReader) reopen(lost *nbdclient.Client) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.dev != lost {
		return nil
	}
	r.close()
	for end := time.Now().Add(reconnectTimeout); ; {
		err := r.open()
		if err == nil || status.Of(err) == status.Permission || errors.Is(err, errNameReused) || r.ctx.Err() != nil || time.Now().After(end) {
			return err
		}
		linux.Sleep(r.ctx, RetryDelay)
	}
}

// open borrows the volume and connects to it.
func (r *LentReader) open() error {
	l, err := Volumes(r.s).borrow(r.ctx, r.name, forReading)
	if err != nil {
		return err
	}
	dev, err := Volumes(r.s).openLoan(r.ctx, l)
	if err != nil {
		l.end()
		return err
	}
	if err := r.checkSame(); err != nil { // after connecting: from now on a replacement would break the connection
		_ = dev.Close() // nothing was written
		l.end()
		return err
	}
	r.l, r.dev = l, dev
	return nil
}

var errNameReused = errors.New("its name now belongs to another volume or snapshot")

// checkSame refuses to continue with other data than at the first call.
func (r *LentReader) checkSame() error {
	base, snapshot := ids.ParseName(r.name)
	v, err := r.s.Meta.Volume(r.ctx, base)
	if err != nil {
		return err
	}
	switch of := (SnapshotKey{v.Id, SnapshotNamed(v, snapshot).GetId()}); r.of {
	case SnapshotKey{}:
		r.of = of
	case of:
	default:
		return status.Errorf(status.Conflict, "cannot read the rest of %s: %w", r.name, errNameReused)
	}
	return nil
}

// close closes the connection and returns the volume. r.mu must be held.
func (r *LentReader) close() {
	if r.l == nil {
		return
	}
	_ = r.dev.Close() // nothing was written
	r.l.end()
	r.l = nil
}

// abort interrupts the reads in flight.
func (r *LentReader) abort() {
	r.mu.Lock()
	defer r.mu.Unlock()
	_ = r.dev.Close() // close handles the error
}
