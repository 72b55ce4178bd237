package cli

import (
	"bytes"
	"encoding/json"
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
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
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

// awaitTask waits until a task exists and ok accepts it.
func (n *localCluster) awaitTask(id uint64, what string, ok func(admin.TaskView) bool) (v admin.TaskView) {
	n.t.Helper()
	defer func() {
		if n.t.Failed() {
			n.t.Logf("%+v", v)
		}
	}()
	until(n.t, fmt.Sprintf("task %d %s", id, what), func() bool {
		r := n.cairn("task", "show", fmt.Sprint(id), "-o", "json")
		if r.status == exitOK {
			v = decodeJSON[admin.TaskView](n.t, r.out)
		}
		return r.status == exitOK && ok(v)
	})
	return v
}

func isDownloading(v admin.TaskView) bool { return v.State == "running" && len(v.Log) > 0 }

// askAPI sends a request as a new operator, and decodes the response.
func (n *localCluster) askAPI(user, method, path string, into any) {
	n.t.Helper()
	l, err := local.Open(n.dir)
	if err != nil {
		n.t.Fatal(err)
	}
	r, err := http.NewRequestWithContext(n.t.Context(), method, "http://"+l.Meta[0].HTTP+"/api/v1"+path, nil)
	if err != nil {
		n.t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+n.ok("api", "token", user, "--role", "operator"))
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		n.t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }() // it has been read
	if err := json.NewDecoder(res.Body).Decode(into); err != nil || res.StatusCode != http.StatusOK {
		n.t.Fatalf("%s %s: %s, %v", method, path, res.Status, err)
	}
}

func TestTasksOutliveTheirCommands(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	web := serveImage(t, 2<<20)

	killed := n.startCommand("image", "import", "base", web.url)
	n.awaitTask(1, "downloads", isDownloading)
	n.killCommand(killed)
	if id := n.ok("image", "import", "base", web.url, "--detach"); id != "1" {
		t.Errorf("the repeated command has task %s", id)
	}

	interrupted := n.startCommand("volume", "import", "a", web.url)
	n.awaitTask(2, "downloads", isDownloading)
	if err := interrupted.Process.Signal(os.Interrupt); err != nil || interrupted.Wait() == nil {
		t.Fatalf("Ctrl-C: %v, %v", err, interrupted.ProcessState)
	}
	n.fails("task 2 was cancelled", "task", "wait", "2")

	if v := decodeJSON[admin.TaskView](t, n.ok("volume", "import", "b", web.url, "--detach", "-o", "json")); v.ID != 3 || v.What != "import b from disk.raw" {
		t.Errorf("%+v", v)
	}
	n.fails("task 3, which continues", "task", "wait", "3", "--timeout", "1s")
	var cancelled admin.TaskView
	if n.askAPI("ann", "POST", "/tasks/3/cancel", &cancelled); cancelled.State != "cancelled" {
		t.Errorf("%+v", cancelled)
	}

	close(web.open)
	if r := n.cairn("task", "wait", "1"); r.status != exitOK || r.out != "" || !strings.Contains(r.err, "importing base: 2 MiB in") {
		t.Fatalf("%+v", r)
	}
	if got := web.downloads.Load(); got > 3 || n.volumes() != "[base]" {
		t.Errorf("%d downloads, volumes %s", got, n.volumes())
	}

	// Errors keep their text and exit status.
	n.fails("there is no image at", "volume", "import", "c", web.url+".gone")
	if r := n.cairn("volume", "import", "c", web.url, "--size", "1M"); r.status != exitUsage || !strings.Contains(r.err, "is smaller than the image") {
		t.Errorf("%+v", r)
	}
	n.awaitStatus(0, "task 4 (import c from disk.raw.gone) has failed")
	n.refuses("--detach is not possible", "volume", "import", "c", "disk.raw", "--detach")
	n.refuses("may contain a secret", "volume", "import", "c", web.url+"?signature=1", "--detach")
	n.refuses("is not a valid task id", "task", "show", "x")
	n.refuses("there is no task 99", "task", "wait", "99")
	n.refuses("has already ended", "task", "cancel", "1")

	n.ok("volume", "clone", "base@image", "web")
	n.askAPI("bob", "POST", "/volumes/web/flatten", &struct{}{})
	n.ok("image", "rm", "base")
	if !bytes.Equal(n.image("web"), web.content) {
		t.Error("the flattened clone is not the image")
	}
	var listed []api.Task
	n.askAPI("cy", "GET", "/tasks", &listed)
	var overHTTP, onCommandLine []string
	for _, task := range listed {
		if task.Cluster != nil {
			overHTTP = append([]string{fmt.Sprint(task.ID, task.Cluster.State)}, overHTTP...)
		}
	}
	for _, v := range decodeJSON[[]admin.TaskView](t, n.ok("task", "ls", "-o", "json")) {
		onCommandLine = append(onCommandLine, fmt.Sprint(v.ID, v.State))
	}
	const want = "[1done 2cancelled 3cancelled 4failed 5failed 6done]"
	if fmt.Sprint(overHTTP) != want || fmt.Sprint(onCommandLine) != want || len(listed) != 7 || listed[0].Command != "cairn volume flatten web" {
		t.Errorf("the command line lists %v, and the API %+v", onCommandLine, listed)
	}
}
