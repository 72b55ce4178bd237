package store

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestRecalledWriteIsVerified(t *testing.T) {
	s, m := open(t, formatMem(t), testBoot), model{}
	for i, c := range []struct {
		recalled, reused bool
		want             status.Kind
	}{{false, false, status.OK}, {true, false, status.OK}, {true, true, status.Corrupt}} {
		b, val := ids.Block(i), uint64(100+i)
		q := put(1, b, 1, 5, val)
		if q.Loan = new(wire.Loan); c.recalled {
			q.Loan.Recall()
		}
		if c.reused {
			clear(q.Data)
		}
		if got := ask(s, q).Status; got != c.want {
			t.Errorf("%+v: the reply is %v", c, got)
		}
		if c.want == status.OK {
			m.set(blockID{1, b}, state{wire.EntryData, 5, val})
		}
	}
	verify(t, s, m, 0, "after lent writes")
}
