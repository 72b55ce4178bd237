package volume_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// imageServer serves an image at /disk.raw. A download stalls halfway until open is closed.
type imageServer struct {
	url       string
	content   []byte
	open      chan struct{}
	downloads atomic.Int32
}

func serveImage(t *testing.T, size int) *imageServer {
	s := &imageServer{content: make([]byte, size), open: make(chan struct{})}
	if _, err := rand.NewChaCha8([32]byte{34}).Read(s.content); err != nil {
		t.Fatal(err)
	}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/disk.raw" {
			http.NotFound(w, r)
			return
		}
		s.downloads.Add(1)
		_, _ = w.Write(s.content[:size/2]) // the client may have been killed
		select {
		case <-s.open:
			_, _ = w.Write(s.content[size/2:])
		case <-r.Context().Done():
		}
	}))
	t.Cleanup(func() { srv.CloseClientConnections(); srv.Close() })
	s.url = srv.URL + "/disk.raw"
	return s
}

func isDownloading(v admin.TaskView) bool { return v.State == "running" && len(v.Log) > 0 }

func TestTasksOutliveTheirCommands(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	web := serveImage(t, 2<<20)

	killed := n.StartCommand("image", "import", "base", web.url)
	n.AwaitTask(1, "downloads", isDownloading)
	n.KillCommand(killed)
	if id := n.OK("image", "import", "base", web.url, "--detach"); id != "1" {
		t.Errorf("the repeated command has task %s", id)
	}

	interrupted := n.StartCommand("volume", "import", "a", web.url)
	n.AwaitTask(2, "downloads", isDownloading)
	if err := interrupted.Process.Signal(os.Interrupt); err != nil || interrupted.Wait() == nil {
		t.Fatalf("Ctrl-C: %v, %v", err, interrupted.ProcessState)
	}
	n.Fails("task 2 was cancelled", "task", "wait", "2")

	if v := testkit.Decode[admin.TaskView](t, n.OK("volume", "import", "b", web.url, "--detach", "-o", "json")); v.ID != 3 || v.What != "import b from disk.raw" {
		t.Errorf("%+v", v)
	}
	testkit.Until(t, "the timeout ends the wait for task 3", func() bool { // it may also expire before the task is first read
		r := n.Cairn("task", "wait", "3", "--timeout", "1s")
		return r.Status == testkit.ExitFailed && strings.Contains(r.Err, "task 3, which continues")
	})
	var cancelled admin.TaskView
	if n.AskAPI("ann", "POST", "/tasks/3/cancel", &cancelled); cancelled.State != "cancelled" {
		t.Errorf("%+v", cancelled)
	}

	close(web.open)
	if r := n.Cairn("task", "wait", "1"); r.Status != testkit.ExitOK || r.Out != "" || !strings.Contains(r.Err, "importing base: 2 MiB in") {
		t.Fatalf("%+v", r)
	}
	if got := web.downloads.Load(); got > 3 || n.Volumes() != "[base]" {
		t.Errorf("%d downloads, volumes %s", got, n.Volumes())
	}

	// Errors keep their text and exit status.
	n.Fails("there is no image at", "volume", "import", "c", web.url+".gone")
	if r := n.Cairn("volume", "import", "c", web.url, "--size", "1M"); r.Status != testkit.ExitUsage || !strings.Contains(r.Err, "is smaller than the image") {
		t.Errorf("%+v", r)
	}
	n.AwaitStatus(0, "task 4 (import c from disk.raw.gone) has failed")
	n.Refuses("--detach is not possible", "volume", "import", "c", "disk.raw", "--detach")
	n.Refuses("may contain a secret", "volume", "import", "c", web.url+"?signature=1", "--detach")
	n.Refuses("is not a valid task id", "task", "show", "x")
	n.Refuses("there is no task 99", "task", "wait", "99")
	n.Refuses("has already ended", "task", "cancel", "1")

	n.OK("volume", "clone", "base@image", "web")
	n.AskAPI("bob", "POST", "/volumes/web/flatten", &struct{}{})
	n.OK("image", "rm", "base")
	if !bytes.Equal(n.Image("web"), web.content) {
		t.Error("the flattened clone is not the image")
	}
	var listed []api.Task
	n.AskAPI("cy", "GET", "/tasks", &listed)
	var overHTTP, onCommandLine []string
	for _, task := range listed {
		if task.Cluster != nil {
			overHTTP = append([]string{fmt.Sprint(task.ID, task.Cluster.State)}, overHTTP...)
		}
	}
	for _, v := range testkit.Decode[[]admin.TaskView](t, n.OK("task", "ls", "-o", "json")) {
		onCommandLine = append(onCommandLine, fmt.Sprint(v.ID, v.State))
	}
	const want = "[1done 2cancelled 3cancelled 4failed 5failed 6done]"
	if fmt.Sprint(overHTTP) != want || fmt.Sprint(onCommandLine) != want || len(listed) != 7 || listed[0].Command != "cairn volume flatten web" {
		t.Errorf("the command line lists %v, and the API %+v", onCommandLine, listed)
	}
}
