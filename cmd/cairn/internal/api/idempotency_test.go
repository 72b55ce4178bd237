package api

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestKeptResponses(t *testing.T) {
	k, err := deriveKey("token", "user/a", "key", "POST", "/volumes")
	thief, terr := deriveKey("", "user/a", "key", "POST", "/volumes")
	if err = errors.Join(err, terr); err != nil {
		t.Fatal(err)
	}
	sealed := k.seal(Line{"secret"}, nil, "")
	if _, err := thief.sealer.Open(nil, nil, sealed, nil); err == nil || bytes.Contains(sealed, []byte("secret")) || bytes.Equal(k.fingerprint, thief.fingerprint) {
		t.Error("the record reveals the request or the response without the token")
	}
	stored, err := os.ReadFile("testdata/kept-response.bin") // the key's hash, the fingerprint and the response
	if err != nil || !bytes.HasPrefix(stored, k.id) {
		t.Fatalf("the fixture has another key: %v", err)
	}
	out, err := k.replay(&pb.RequestRecord{Fingerprint: stored[32:64], Finished: true, Response: stored[64:]}, http.Header{})
	if err != nil || fmt.Sprintf("%s", out) != `{"command":"secret"}` {
		t.Errorf("the fixture replays as %s, %v", out, err)
	}
	long := strings.Repeat("<", state.MaxKeptResponse)
	for want, r := range map[status.Kind]*pb.RequestRecord{
		status.Unknown: {Abandoned: true},
		status.Exists:  {Finished: true, Response: k.seal(Line{long}, nil, "")},
		status.NoSpace: {Finished: true, Response: k.seal(nil, status.New(status.NoSpace, long), "")},
	} {
		r.Fingerprint = k.fingerprint
		if _, err := k.replay(r, http.Header{}); status.Of(err) != want || len(r.Response) > state.MaxKeptResponse {
			t.Errorf("want %v: %v from %d bytes", want, err, len(r.Response))
		}
	}
}
