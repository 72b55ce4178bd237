package wire

import (
	"reflect"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

type collected []*Reply

func (c *collected) Replies(rs []*Reply) { *c = append(*c, rs...) }

func TestDeprecatedFail(t *testing.T) {
	var got collected
	Fail(&got, []*Request{{Kind: Read, ID: 1}, {Kind: Flush, ID: 2}}, status.IO, "why")
	want := collected{{Kind: Read, ID: 1, Status: status.IO, Detail: "why"}, {Kind: Flush, ID: 2, Status: status.IO, Detail: "why"}}
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}
