package audit

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The hash chain continues across a restart, and Check detects modified lines.
func TestCheckDetectsModifiedLines(t *testing.T) {
	file := filepath.Join(t.TempDir(), "audit.log")
	for range 2 { // across a restart
		l, err := Open(Config{Path: file, Log: slog.Default()})
		if err != nil {
			t.Fatal(err)
		}
		for _, who := range []string{"ann", "bob", "cem"} {
			l.Add(Entry{Who: who, Ask: "Do create_volume", Outcome: "done"})
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
	}
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if n, before, _, err := check(bytes.NewReader(b)); n != 6 || before != "" || err != nil {
		t.Fatalf("%d lines after %q: %v", n, before, err)
	}
	lines := bytes.SplitAfter(b, []byte("\n"))
	for name, forged := range map[string][]byte{
		"changed":  bytes.Replace(b, []byte("bob"), []byte("eve"), 1),
		"dropped":  bytes.Join([][]byte{lines[0], lines[2]}, nil),
		"swapped":  bytes.Join([][]byte{lines[0], lines[2], lines[1]}, nil),
		"cut":      b[:len(b)-4],
		"foreign":  append(bytes.Clone(b), "hello\n"...),
		"repeated": append(bytes.Clone(b), lines[0]...),
	} {
		if _, _, _, err := check(bytes.NewReader(forged)); !errors.Is(err, status.Corrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Every denial is logged. Of the other requests, only changes and users' requests are.
func TestLogKeepsDenialsAndSkipsRoutineCalls(t *testing.T) {
	file := filepath.Join(t.TempDir(), "audit.log")
	l, err := Open(Config{Path: file, Log: slog.Default()})
	if err != nil {
		t.Fatal(err)
	}
	const do, query = "/cairn.v1.Meta/Do", "/cairn.v1.Meta/Query"
	open := &pb.Command{Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}}
	for _, c := range []struct {
		method   string
		req, rep any
		kept     int
	}{
		{do, open, &pb.Result{}, 0},
		{do, &pb.Command{Op: &pb.Command_LockObject{LockObject: &pb.LockObject{}}}, &pb.Result{}, 0},
		{do, open, &pb.Result{Status: uint32(status.Permission), Detail: "no"}, 1},
		{query, &pb.QueryRequest{}, &pb.QueryReply{}, 0},
		{query, &pb.QueryRequest{}, &pb.QueryReply{Status: uint32(status.Permission), Detail: "no"}, 1},
		{do, &pb.Command{}, &pb.Result{Status: uint32(status.Unavailable), Detail: "not the leader"}, 0},
		{"/cairn.v1.Meta/AddNode", &pb.AddNodeRequest{}, &pb.Result{Status: uint32(status.Unavailable), Detail: "it stays a learner"}, 1},
		{"/cairn.v1.HostControl/AttachVolume", &pb.AttachVolumeRequest{}, &pb.AttachVolumeReply{Status: uint32(status.Unavailable), Detail: "no leader"}, 1},
	} {
		before := lines(t, file)
		l.newCall(t.Context(), c.method).ended(c.req, c.rep, nil)
		if got := lines(t, file) - before; got != c.kept {
			t.Errorf("%s, %v: %d lines, want %d", c.method, c.rep, got, c.kept)
		}
	}
	if err := l.Close(); err != nil {
		t.Error(err)
	}
}

func lines(t *testing.T, file string) int {
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return bytes.Count(b, []byte("\n"))
}

// An entry has object names and no secrets.
func TestEntriesHaveNoSecrets(t *testing.T) {
	what, of := about(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "host-1"}, JoinToken: "cairn-join-x"}}})
	if what != "register_host" || of != "name=host-1" {
		t.Errorf("%q, %q", what, of)
	}
	if _, of := about(&pb.JoinRequest{Name: "user/ann", Secret: []byte("secret")}); strings.Contains(of, "secret") || of != "name=user/ann" {
		t.Errorf("%q", of)
	}
}

// An entry names the objects of a request, including those in lists.
func TestEntriesNameTheirObjects(t *testing.T) {
	for want, req := range map[string]any{
		"change_trust remove=user/ann":        &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{Remove: []string{"user/ann"}}}},
		"make_token name=user/ann role=admin": &pb.Command{Op: &pb.Command_MakeToken{MakeToken: &pb.MakeToken{Name: "user/ann", Role: "admin", SecretSha256: []byte("x")}}},
		"create_volumes names=a names=b":      &pb.Command{Op: &pb.Command_CreateVolumes{CreateVolumes: &pb.CreateVolumes{Names: []string{"a", "b"}}}},
		"name_snapshots name=s volume_id=7":   &pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: "s", Cuts: []*pb.Cut{{VolumeId: 7}}}}},
		"remove_store store=01020304":         &pb.Command{Op: &pb.Command_RemoveStore{RemoveStore: &pb.RemoveStore{Store: []byte{1, 2, 3, 4, 5}}}},
		"volume volume=v":                     &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: "v"}},
		"give volume=v":                       &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: &pb.GiveVolume{Volume: "v"}}},
		"cancel_task id=7":                    &pb.Command{Op: &pb.Command_CancelTask{CancelTask: &pb.CancelTask{Id: 7}}},
		"revoke_key key=010203040506":         &pb.Command{Op: &pb.Command_RevokeKey{RevokeKey: &pb.RevokeKey{Key: []byte{1, 2, 3, 4, 5, 6, 7}}}},
		"share_image tenants=acme volume=v":   &pb.Command{Op: &pb.Command_ShareImage{ShareImage: &pb.ShareImage{Volume: "v", Tenants: []string{"acme"}}}},
		"put_policy name=p":                   &pb.Command{Op: &pb.Command_PutPolicy{PutPolicy: &pb.PutPolicy{Policy: &pb.ProtectionPolicy{Name: "p"}}}},
		" operation=remove repository=nas":    &pb.RepositoryCall{Repository: "nas", Operation: "remove", Arguments: []byte("secret")},
		"put_repository name=nas": &pb.Command{Op: &pb.Command_PutRepository{PutRepository: &pb.PutRepository{
			Repository: &pb.Repository{Name: "nas", Url: "s3://secret", Secrets: &pb.RepositorySecrets{Sealed: []byte("secret")}}}}},
		"create_task kind=backup read_volumes=7 repository=nas summary=back up v": &pb.Command{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{
			Task: &pb.Task{Kind: "backup", Summary: "back up v", Arguments: []byte("secret"), Scope: &pb.TaskScope{ReadVolumes: []uint64{7}, Repository: "nas"}}}}},
		"hosts ": &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}},
	} {
		if what, of := about(req); what+" "+of != want {
			t.Errorf("%q and %q, want %q", what, of, want)
		}
	}
}

// No input makes a long line, not even one that JSON escapes.
func TestLineSizeIsBounded(t *testing.T) {
	l := newTestLog(t, Settings{})
	for _, unit := range []string{"x", "<", "\x00", `"`, "\xff", "\u2028", "é", "𝄞"} {
		long := strings.Repeat(unit, 1<<16)
		l.Add(Entry{Who: long, Key: long, From: long, Process: long, For: long, Client: long, Ask: long, Of: long, With: long, Event: long, Outcome: long})
	}
	b, err := os.ReadFile(l.cfg.Path)
	if n, _, _, cerr := check(bytes.NewReader(b)); err != nil || cerr != nil || n != 8 {
		t.Fatalf("%d lines: %v, %v", n, err, cerr)
	}
	for line := range bytes.Lines(b) {
		if len(line) > 4<<10 {
			t.Errorf("a line has %d bytes: %.80s", len(line), line)
		}
	}
}

// A long name does not displace the other names of its request.
func TestOverlongNameHidesNoOther(t *testing.T) {
	_, of := about(&pb.Command{Op: &pb.Command_CreateVolumes{CreateVolumes: &pb.CreateVolumes{Names: []string{strings.Repeat("a", 1<<16), "b"}}}})
	if of = (Entry{Of: of}).bounded().Of; !strings.HasSuffix(of, "names=b") {
		t.Errorf("%q", of)
	}
}

// testLog is a log with a clock and a disk that the test controls.
type testLog struct {
	*Log
	t     *testing.T
	ahead *atomic.Int64 // of its clock
	free  *atomic.Int64
}

func newTestLog(t *testing.T, s Settings) *testLog {
	l := &testLog{t: t, ahead: new(atomic.Int64), free: new(atomic.Int64)}
	l.free.Store(1 << 40)
	l.open(Config{Path: filepath.Join(t.TempDir(), File), Settings: s, free: func(string) int64 { return l.free.Load() },
		now: func() time.Time { return time.Unix(2e9, l.ahead.Load()) }})
	t.Cleanup(l.close)
	return l
}

func (l *testLog) open(cfg Config) {
	var err error
	if l.Log, err = Open(cfg); err != nil {
		l.t.Fatal(err)
	}
}

func (l *testLog) close() {
	if err := l.Close(); err != nil {
		l.t.Error(err)
	}
}

func (l *testLog) restart() {
	l.close()
	l.open(l.cfg)
}

func (l *testLog) pass(d time.Duration) {
	l.ahead.Add(int64(d))
	l.flush()
}

// entries verifies one of the log's chains, and returns its entries.
func (l *testLog) entries(suffix string) (out []Entry) {
	l.t.Helper()
	files, err := OpenFiles(l.cfg.Path + suffix)
	if err != nil {
		l.t.Fatal(err)
	}
	if _, _, err := files.Check(); errors.Join(err, files.Close()) != nil {
		l.t.Fatal(err)
	}
	for _, f := range files {
		b, err := os.ReadFile(f.Name())
		for line := range bytes.Lines(b) {
			out = append(out, Entry{})
			err = errors.Join(err, json.Unmarshal(line, &out[len(out)-1]))
		}
		if err != nil {
			l.t.Fatal(err)
		}
	}
	return out
}

// has reports whether a chain has an entry with the given text.
func (l *testLog) has(suffix, text string) bool {
	l.t.Helper()
	return strings.Contains(fmt.Sprintf("%+v", l.entries(suffix)), text)
}

// wantTrouble checks that a trouble has the given text, or with "" that there is none.
func (l *testLog) wantTrouble(text string) {
	l.t.Helper()
	if got := l.Troubles(); text == "" && len(got) > 0 || !strings.Contains(fmt.Sprint(got), text) {
		l.t.Errorf("troubles: %v, want %q", got, text)
	}
}

// Neither requests nor heartbeats wait for a hung disk, and the lines are written when it responds.
func TestHungDiskHoldsUpNoRequest(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "audit.log")
	l, err := Open(Config{Path: file})
	if err != nil {
		t.Fatal(err)
	}
	e := Entry{Who: "user/ann", Ask: "Do create_volume", Outcome: Done}
	l.Add(e)
	l.mu.Lock() // as a write does
	err = l.Admit(t.Context(), e)
	l.Add(e)
	l.RecordStranger(Entry{})
	if err != nil || l.End() == "" || len(l.Troubles()) != 1 {
		t.Errorf("admitted: %v; the last line: %q; troubles: %v", err, l.End(), l.Troubles())
	}
	l.mu.Unlock()
	if err := l.Close(); err != nil || lines(t, file) != 3 { // one counts the stranger's
		t.Errorf("%d lines: %v", lines(t, file), err)
	}
}
