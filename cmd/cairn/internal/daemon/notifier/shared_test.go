package notifier

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/notify"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestSecretIsBoundToItsServer(t *testing.T) {
	keys, target := keySet{newKey()}, &pb.NotifyTarget{Kind: "mail", Server: "a:25", Tls: "tls"}
	if err := keys.seal(target, secrets{credential: "s3cret"}); err != nil || bytes.Contains(target.Credential.Sealed, []byte("s3cret")) {
		t.Fatal(target, err)
	}
	if again := proto.CloneOf(target); keys.seal(again, secrets{credential: "s3cret"}) != nil || !proto.Equal(again, target) {
		t.Error("the same secret has changed the target")
	}
	for _, change := range []*pb.NotifyTarget{{Server: "b:25"}, {Tls: "none"}, {Ca: "other"}} {
		changed := proto.CloneOf(target)
		proto.Merge(changed, change)
		wantError(t, keys.seal(changed, secrets{}), "give the password again")
	}
	_, err := keySet{newKey()}.open(target)
	wantError(t, err, "is missing")
}

func TestFormat1(t *testing.T) {
	dir, target := t.TempDir(), &pb.NotifyTarget{}
	text, err := os.ReadFile("testdata/target.json")
	if err := errors.Join(err, protojson.Unmarshal(text, target), os.CopyFS(dir, os.DirFS("testdata"))); err != nil {
		t.Fatal(err)
	}
	for range 2 { // as it was, and saved again
		s := loadShared(dir, slog.Default())
		got, err := s.keySet().open(target)
		if r := s.record(target.Id); err != nil || got != (secrets{"token", "https://example.com/hook"}) || r.Problems["stores/a"].Level != "warning" || len(r.Problems["stores/a"].Affected) != 1 || r.Attempt.Error != "busy" {
			t.Fatal(got, r, err)
		}
		if err := s.save(); err != nil {
			t.Fatal(err)
		}
	}
	if st, err := os.Stat(filepath.Join(dir, fileName)); err != nil || st.Mode() != 0o600 {
		t.Error(st, err)
	}
}

func TestFormat1WithDeferral(t *testing.T) {
	dir := t.TempDir()
	text, err := os.ReadFile("testdata/deferral.json")
	if err := errors.Join(err, os.WriteFile(filepath.Join(dir, fileName), text, 0o600)); err != nil {
		t.Fatal(err)
	}
	want := &notify.Deferral{To: []string{"b@example.com"}, Changes: []notify.Change{{Event: "new", Key: "stores/a", Level: "warning", What: "store a has failed"}}, Since: 6, Rejected: true}
	if got := loadShared(dir, slog.Default()).record(7).Attempt.Deferral; !reflect.DeepEqual(got, want) {
		t.Errorf("%+v", got)
	}
}

func TestDamagedFileIsKept(t *testing.T) {
	path := filepath.Join(t.TempDir(), fileName)
	err := os.WriteFile(path, []byte("{"), 0o600)
	s := loadShared(filepath.Dir(path), slog.New(slog.DiscardHandler))
	s.merge(keySet{newKey()}, nil, nil)
	if err := errors.Join(err, s.save()); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(path + ".damaged"); string(b) != "{" {
		t.Error(err)
	}
}
