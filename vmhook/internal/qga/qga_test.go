package qga

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

// port is a fake serial port with the agent's output already queued.
type port struct {
	*strings.Reader
	bytes.Buffer
}

func (p *port) Read(b []byte) (int, error) { return p.Reader.Read(b) }

func TestDo(t *testing.T) {
	const synced = "\xff{\"return\": 7}\n"
	for said, want := range map[string]status.Kind{
		synced + `{"return": {"n": 5}}` + "\n":                                                status.OK,
		"{\"return\": 1}\n\xff{\"return\": 6}\nrest" + synced + `{"return": {"n": 5}}` + "\n": status.OK, // leftovers of earlier commands
		synced + `{"error": {"class": "CommandNotFound", "desc": "x"}}` + "\n":                status.Unsupported,
		synced + `{"error": {"class": "GenericError", "desc": "frozen"}}` + "\n":              status.Invalid,
		synced + "nonsense\n":           status.Invalid,
		synced + `{"return": 3}` + "\n": status.Invalid,
		synced:                          status.Unavailable,
		"":                              status.Unavailable,
		synced + `{"return": "` + strings.Repeat("a", answerMax) + "\"}\n": status.TooBig,
		strings.Repeat("a", 4*answerMax+1):                                 status.TooBig,
	} {
		p := &port{Reader: strings.NewReader(said)}
		var got struct{ N int }
		err := Do(p, 7, "guest-test", map[string]int{"x": 1}, &got)
		if status.Of(err) != want || err == nil && got.N != 5 {
			t.Errorf("%.80q: %+v, %v; want %v", said, got, err, want)
		}
		if err == nil && !strings.HasSuffix(p.Buffer.String(), `{"execute":"guest-test","arguments":{"x":1}}`+"\n") {
			t.Errorf("it was asked %q", p.Buffer.String())
		}
	}
}

// FuzzDo checks that Do terminates within its limits whatever the guest sends.
func FuzzDo(f *testing.F) {
	f.Fuzz(func(t *testing.T, said []byte, id uint32) {
		var got any
		if err := Do(&port{Reader: strings.NewReader(string(said))}, id, "guest-test", nil, &got); err == nil && !bytes.Contains(said, fmt.Append(nil, id)) {
			t.Errorf("answered without the mark of this conversation: %q", said)
		}
	})
}
