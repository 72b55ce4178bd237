// This file reads a backup at any offset through a host of its registered repository.

package backupops

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/cmd/cairn/internal/readonly"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// readRequest is the input of the operation "attach", in big-endian byte order.
type readRequest struct{ ID, Offset, Bytes uint64 }

type readReply struct {
	To    readRequest
	Data  []byte
	Kind  status.Kind
	Error string
}

// serveReads sends a backup's layout, and answers requests until its input ends.
func serveReads(ctx context.Context, c *repoCall) (any, error) {
	q, err := c.query()
	if err != nil {
		return nil, err
	}
	input, feed := io.Pipe() // unlike c.input, it can be interrupted
	go func() { _, err := io.Copy(feed, c.input); feed.CloseWithError(err) }()
	context.AfterFunc(ctx, func() {
		feed.CloseWithError(status.New(status.Unavailable, "the process that reads the repository was stopped"))
	})
	return true, c.withReader(ctx, q, func(_ context.Context, l backupLayout, data io.ReaderAt) error {
		if err := c.output.send(repoFrame{Attached: &l}); err != nil {
			return err
		}
		var reads sync.WaitGroup
		defer reads.Wait()
		for turns := make(chan struct{}, readonly.MaxReads); ; {
			var req readRequest
			switch err := binary.Read(input, binary.BigEndian, &req); {
			case errors.Is(err, io.EOF):
				return nil
			case err != nil:
				return err
			case req.Offset > l.Bytes || req.Bytes > min(readonly.BlockBytes, l.Bytes-req.Offset):
				return status.Errorf(status.Invalid, "%d bytes at offset %d are not a valid read of backup %s", req.Bytes, req.Offset, q.Name)
			}
			turns <- struct{}{}
			reads.Go(func() {
				rep := readReply{To: req, Data: make([]byte, req.Bytes)}
				if _, err := data.ReadAt(rep.Data, int64(req.Offset)); err != nil {
					rep.Data, rep.Kind, rep.Error = nil, status.Of(err), err.Error()
				}
				if ctx.Err() == nil { // otherwise the next host answers
					_ = c.output.send(repoFrame{Read: &rep}) // the last frame returns the error
				}
				<-turns
			})
		}
	})
}

// reattachWait is how long reads wait for a host after theirs is lost.
const reattachWait = 2 * time.Minute

// remoteBackup is the caller's side of serveReads. Its reads outlast the loss of a host.
type remoteBackup struct {
	ctx      context.Context
	layout   chan backupLayout
	attached atomic.Bool // a host has sent the layout since this was last reset

	mu      sync.Mutex // guards the fields below, and sending
	stream  pb.HostControl_AttachBackupClient
	lastID  uint64
	pending map[readRequest]chan *readReply
}

// withRemoteReader is repoCall.withReader for a registered repository.
func (r RepoRef) withRemoteReader(ctx context.Context, q backupQuery, use readerFunc) (err error) {
	ctx, stop := context.WithCancel(ctx)
	b := &remoteBackup{ctx: ctx, layout: make(chan backupLayout, 1), pending: map[readRequest]chan *readReply{}}
	lost := make(chan error, 1)
	go func() { lost <- b.stayAttached(r, q); stop() }()
	select {
	case l := <-b.layout:
		err = use(ctx, l, b)
	case <-ctx.Done():
	}
	stop()
	return errors.Join(err, <-lost)
}

// stayAttached returns nil when the context ends, or else why no host serves the backup.
func (b *remoteBackup) stayAttached(r RepoRef, q backupQuery) error {
	var giveUp time.Time
	for {
		err := r.askAnyHost(b.ctx, "attach", q, b, new(bool))
		if b.attached.Swap(false) {
			giveUp = time.Now().Add(reattachWait)
		}
		k := status.Of(err)
		if b.ctx.Err() == nil && (k != status.Unavailable && k != status.Timeout && k != status.Unsupported || time.Now().After(giveUp)) {
			return err
		}
		if linux.Sleep(b.ctx, time.Second) != nil {
			return nil
		}
	}
}

// connect calls a host, and repeats the requests that the previous one has not answered.
func (b *remoteBackup) connect(hc pb.HostControlClient, ctx context.Context, call *pb.RepositoryCall, _ ...grpc.CallOption) (grpc.ServerStreamingClient[pb.RepositoryReply], error) {
	stream, err := hc.AttachBackup(ctx)
	if err != nil {
		return nil, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.stream = stream
	_ = stream.Send(call) // Recv returns the error
	for req := range b.pending {
		b.send(req)
	}
	return stream, nil
}

func (b *remoteBackup) send(req readRequest) {
	raw, _ := binary.Append(nil, binary.BigEndian, req)   // it has a fixed size
	_ = b.stream.Send(&pb.RepositoryCall{Arguments: raw}) // Recv returns the error
}

func (b *remoteBackup) receive(f repoFrame) {
	if f.Attached != nil {
		b.attached.Store(true)
		select {
		case b.layout <- *f.Attached:
		default: // only the first is needed
		}
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if done := b.pending[f.Read.To]; done != nil {
		delete(b.pending, f.Read.To)
		done <- f.Read
	}
}

// ReadAt implements io.ReaderAt, for at most readonly.BlockBytes within the backup.
func (b *remoteBackup) ReadAt(p []byte, off int64) (int, error) {
	done := make(chan *readReply, 1)
	b.mu.Lock()
	b.lastID++
	req := readRequest{b.lastID, uint64(off), uint64(len(p))}
	b.pending[req] = done
	b.send(req)
	b.mu.Unlock()
	select {
	case rep := <-done:
		if rep.Kind != status.OK {
			return 0, status.New(rep.Kind, rep.Error)
		}
		return copy(p, rep.Data), nil
	case <-b.ctx.Done():
		return 0, b.ctx.Err()
	}
}
