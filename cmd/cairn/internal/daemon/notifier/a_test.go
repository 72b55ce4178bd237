package notifier

import (
	"encoding/json"
	"github.com/cairnstore/cairn/cmd/cairn/internal/notify"
	"github.com/cairnstore/cairn/proto/pb"
	"google.golang.org/protobuf/encoding/protojson"
	"os"
	"testing"
)

func TestGen(t *testing.T) {
	k := keySet{newKey()}
	g := &pb.NotifyTarget{Name: "hook", Id: 7, Revision: 1, Kind: "webhook", Severity: "warning", Server: "https://example.com"}
	k.seal(g, secrets{"token", "https://example.com/hook"})
	os.WriteFile("testdata/target.json", []byte(protojson.Format(g)+"\n"), 0o644)
	b, _ := json.Marshal(fileContents{1, k, notify.Ledger{7: {Horizon: 1, Problems: map[string]notify.Told{"stores/a": {5, "warning", 2, "store a has failed", "stores/a", 1}}, Attempt: notify.Attempt{6, 5, 6, "busy"}}}})
	os.WriteFile("testdata/"+fileName, append(b, 10), 0o644)
}
