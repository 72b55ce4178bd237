package keyring_test

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"testing"
	"testing/iotest"

	"github.com/cairnstore/cairn/chunk/stream"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// The outbox keeps the data of large replies and recycles it, and the reader receives it into recycled buffers.
// No reply may see the data of another, wherever the socket fills up and however the bytes arrive.
func TestPooledRepliesArriveIntact(t *testing.T) {
	for _, sealed := range []bool{true, false} {
		for _, room := range []int{64 << 10, 8 << 20} {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			a, err := net.Dial("tcp", l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			b, err := l.Accept()
			o, oerr := stream.NewOutbox(a)
			if err := errors.Join(err, oerr, l.Close(), a.(*net.TCPConn).SetWriteBuffer(room)); err != nil {
				t.Fatal(err)
			}
			from := iotest.HalfReader(b)
			if sealed {
				var s *keyring.Sealer
				s, from = keyring.Pair(from)
				o.Seal(s)
			}
			exchangeReplies(t, o, stream.NewReader(from))
			o.Stop(io.EOF)
			if err := errors.Join(a.Close(), b.Close()); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func exchangeReplies(t *testing.T, o *stream.Outbox, r *stream.Reader) {
	sizes := []int{256, 1, 64, 32, 0, 256, 256, 31, 65, 1, 128}
	dataOf := func(i int) []byte {
		b := make([]byte, sizes[i]*ids.BlockSize)
		_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(b) // never fails
		return b
	}
	for i, blocks := range sizes {
		rep := &wire.Reply{Kind: wire.Read, ID: uint64(i), Entries: make([]wire.Entry, blocks), Data: dataOf(i), Pooled: i != 5}
		if o.Replies(rep); !rep.Pooled {
			clear(rep.Data)
		}
		o.Flush()
	}
	var got []*wire.Reply
	for len(got) < len(sizes) {
		f, ok, err := r.Next()
		if ok {
			var rep *wire.Reply
			rep, err = f.Reply()
			got = append(got, rep)
		} else if err == nil {
			err = r.Fill()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for i, rep := range got {
		if rep.ID != uint64(i) || len(rep.Entries) != sizes[i] || !bytes.Equal(rep.Data, dataOf(i)) {
			t.Errorf("reply %d is not what was sent", i)
		}
	}
	if err := o.Drained(0); err != nil || o.Pending() != 0 {
		t.Errorf("%d bytes are pending: %v", o.Pending(), err)
	}
}
