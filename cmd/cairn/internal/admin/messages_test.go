package admin

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestWeightsOfThePlacementPolicy(t *testing.T) {
	for want, weights := range map[string]map[string]float64{"equal": nil, "blue=0.5,red=2": {"red": 2, "blue": 0.5}} {
		rows := ViewPolicy(&pb.Placement{Weights: weights}).Rows()
		if !slices.ContainsFunc(rows, func(row []string) bool { return slices.Equal(row, []string{"weights", want}) }) {
			t.Errorf("want the weights %s in %v", want, rows)
		}
	}
}

func TestHintOfAWaitingTaskIsGivenOnce(t *testing.T) {
	s := &Session{run: &TaskRun{task: &pb.Task{Scope: &pb.TaskScope{Repository: "nas"}}}}
	storage := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "<Error><Code>InvalidAccessKeyId</Code></Error>", http.StatusForbidden)
	}))
	defer storage.Close()
	b, err := backup.OpenS3With("s3://disks", backup.S3Config{Endpoint: storage.URL, Region: "here", AccessKey: "old", SecretKey: "expired"})
	if err != nil {
		t.Fatal(err)
	}
	ofVolume := s.outsideCause(b.Put(t.Context(), "piece", []byte("data")))
	u := outcome(nil, s.outsideCause(fmt.Errorf("VM web: %w", ofVolume)))
	if u.State != pb.TaskState_TASK_STATE_WAITING || strings.Count(u.Reason, "cairn repo set nas --credentials") != 1 {
		t.Error(u)
	}
}

func TestRegisteringCreatesNoParentDirectories(t *testing.T) {
	h, base := &fakeHost{t: t}, t.TempDir()
	row, err := proto.Marshal(&pb.Repository{Name: "nas", Url: filepath.Join(base, "share", "cairn") + "/"})
	if err != nil {
		t.Fatal(err)
	}
	for _, op := range []string{"inspect", "register"} {
		if err := h.ask(RepoSetUp, op, repoSetup{Row: row, Create: true}, new(any)); status.Of(err) != status.NotFound || !strings.Contains(err.Error(), "mounted") {
			t.Errorf("%s: %v", op, err)
		}
	}
	if left, err := os.ReadDir(base); err != nil || len(left) > 0 {
		t.Errorf("it has created %v, %v", left, err)
	}
	h.register(filepath.Join(base, "cairn") + "/")
	if _, err := OpenRepo(t.Context(), filepath.Join(base, "by", "path"), true, nil); err != nil {
		t.Errorf("a backup to a path no longer creates the parents: %v", err)
	}
}

func TestHeartbeatsAreNotShownAsBytes(t *testing.T) {
	for total, want := range map[int64]string{0: "copying: 0 B in", 1 << 20: "copying: 1 MiB in"} {
		r := newTaskRun(&Session{}, &pb.Task{})
		bar := r.startProgress("copying", total)
		bar.Add(total)
		for range 3 {
			before := r.position().DoneBytes
			r.lastBeat = time.Time{}
			if r.heartbeat(); r.position().DoneBytes <= before {
				t.Fatal("the leader sees no progress")
			}
		}
		if v := ViewTask(&pb.Task{Progress: r.position()}); v.DoneBytes != uint64(total) {
			t.Errorf("%d of %d bytes are shown", v.DoneBytes, total)
		}
		bar.Finish(nil)
		if p := r.position(); p.DoneBytes != uint64(total) || p.TotalBytes != uint64(total) || !strings.HasPrefix(r.unsent[0], want) {
			t.Errorf("it ends with %v and %q", p, r.unsent)
		}
	}
	if v := ViewTask(&pb.Task{State: pb.TaskState_TASK_STATE_DONE, Progress: &pb.TaskProgress{DoneBytes: 1, TotalBytes: 10}}); v.DoneBytes != 10 {
		t.Errorf("a task is done at %d of 10 bytes", v.DoneBytes)
	}
}

type discardAt struct{}

func (discardAt) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }

// The total of a restore is the data in the backup, without its holes.
func TestTotalOfARestore(t *testing.T) {
	const piece, tail = backup.PieceBytes, 4096
	h := &fakeHost{t: t}
	h.row = h.register(t.TempDir())
	repo, err := openRegistered(t.Context(), nil, h.row, time.Time{})
	if err != nil {
		t.Fatal(err)
	}
	data, dirty := make([]byte, 3*piece+tail), backup.Dirty{}
	copy(data, bytes.Repeat([]byte{1}, piece))
	data[3*piece] = 2
	dirty.Add(0, uint64(len(data)))
	x := &backup.Index{Volume: "db", ID: "1", SizeBytes: uint64(len(data))}
	if err = repo.Begin(t.Context(), x); err == nil {
		err = repo.Create(t.Context(), x, nil, dirty, bytes.NewReader(data), func(int64) {})
	}
	if err != nil {
		t.Fatal(err)
	}
	for offset, want := range map[uint64]int64{0: 0, 2 * piece: piece} {
		if total, skipped := repo.DataBytes(t.Context(), x, offset); total != piece+tail || skipped != want {
			t.Errorf("from %d: %d of %d bytes are skipped", offset, skipped, total)
		}
	}
	var shown int64
	s := &Session{Say: t.Logf, Progress: func(_ string, total int64) Progress { shown = total; return hiddenProgress{} }}
	if err := (RepoRef{Session: s, Repo: repo}).ask(t.Context(), "export", backupQuery{Name: "db"}, discardAt{}, new(any)); err != nil || shown != piece+tail {
		t.Errorf("an export shows %d bytes: %v", shown, err)
	}
}
