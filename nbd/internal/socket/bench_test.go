package socket_test

import (
	"fmt"
	"io"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/chunk/stream"
	"github.com/cairnstore/cairn/nbd/internal/socket"
)

// sent counts the frames whose memory has been released.
type sent struct{ n atomic.Int64 }

func (s *sent) Sent() { s.n.Add(1) }

// BenchmarkOutboxes sends frames with a 16-byte header and data from several goroutines. It
// compares this outbox, which writes from the caller's memory, with chunk/stream's, which copies.
func BenchmarkOutboxes(b *testing.B) {
	for _, data := range []int{0, 4 << 10, 64 << 10, 1 << 20} {
		b.Run(fmt.Sprintf("data=%d/outbox=refers", data), func(b *testing.B) {
			var owner sent
			var o *socket.Outbox
			benchmark(b, data, func(conn net.Conn) (err error) {
				o, err = socket.NewOutbox(conn, func(err error) { b.Error(err) })
				return err
			}, func(head, data []byte) {
				o.Lock()
				o.Add(head, data, &owner)
				o.Unlock()
			})
		})
		b.Run(fmt.Sprintf("data=%d/outbox=copies", data), func(b *testing.B) {
			var o *stream.Outbox
			benchmark(b, data, func(conn net.Conn) (err error) {
				o, err = stream.NewOutbox(conn)
				return err
			}, func(head, data []byte) {
				o.Frames(head)
				o.Frames(data)
				o.Flush()
			})
		})
	}
}

// window is the number of frames in flight, as at a high queue depth.
const window = 32

func benchmark(b *testing.B, size int, open func(net.Conn) error, send func(head, data []byte)) {
	l, err := net.Listen("unix", filepath.Join(b.TempDir(), "s"))
	if err != nil {
		b.Fatal(err)
	}
	conn, err := net.Dial("unix", l.Addr().String())
	if err != nil {
		b.Fatal(err)
	}
	peer, err := l.Accept()
	if err != nil {
		b.Fatal(err)
	}
	if err := open(conn); err != nil {
		b.Fatal(err)
	}
	head, data := make([]byte, 16), make([]byte, size)
	free := make(chan struct{}, window)
	var wg sync.WaitGroup
	wg.Go(func() {
		in, frame := make([]byte, 256<<10), len(head)+size
		for had, n := 0, 0; n < b.N; {
			k, err := peer.Read(in)
			if err != nil && err != io.EOF {
				b.Error(err)
				return
			}
			for had += k; had >= frame; had -= frame {
				<-free
				n++
			}
		}
	})
	b.SetBytes(int64(size))
	b.ResetTimer()
	var next atomic.Int64
	for range 4 {
		wg.Go(func() {
			for next.Add(1) <= int64(b.N) {
				free <- struct{}{}
				send(head, data)
			}
		})
	}
	wg.Wait()
	b.StopTimer()
	for _, c := range []io.Closer{conn, peer, l} {
		if err := c.Close(); err != nil {
			b.Error(err)
		}
	}
}
