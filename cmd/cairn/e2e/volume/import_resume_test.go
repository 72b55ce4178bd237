package volume_test

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// truncated is a file that cannot be read beyond an offset.
type truncated struct {
	io.ReaderAt
	end int64
}

func (f truncated) ReadAt(p []byte, off int64) (int, error) {
	if off+int64(len(p)) > f.end {
		return 0, io.ErrUnexpectedEOF
	}
	return f.ReaderAt.ReadAt(p, off)
}

func TestImportTaskContinuesItsDownload(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	const size = 4<<20 + 1000
	content := bytes.Repeat([]byte("disk"), size/4)
	clear(content[3<<20 : 3<<20+64<<10])
	var mu sync.Mutex
	var ranges []string
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		if ranges = append(ranges, r.Header.Get("Range")); len(ranges) == 3 { // the first attempt's own retry
			ranges[2] = "refused"
			mu.Unlock()
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		file := truncated{bytes.NewReader(content), size}
		if len(ranges) == 1 {
			file.end = 5 << 19
		}
		mu.Unlock()
		http.ServeContent(w, r, "disk.raw", time.Unix(1e9, 0), io.NewSectionReader(file, 0, size))
	}))
	defer web.Close()

	n.OK("image", "import", "base", web.URL, "--sha256", fmt.Sprintf("%x", sha256.Sum256(content)))
	mu.Lock()
	if got, want := strings.Join(ranges, ","), fmt.Sprintf(",bytes=%d-,refused,bytes=%d-", size-512, 2<<20); got != want {
		t.Errorf("requests for %q, want %q", got, want)
	}
	mu.Unlock()
	n.AwaitTask(1, "needed two attempts", func(v admin.TaskView) bool { return v.Attempt == 2 })
	n.OK("volume", "clone", "base@image", "web")
	if !bytes.Equal(n.Image("web")[:size], content) {
		t.Error("the volume is not the image")
	}

	if r := n.Cairn("image", "import", "bad", web.URL, "--sha256", strings.Repeat("0", 64)); r.Status == testkit.ExitOK || !strings.Contains(r.Err, "checksum mismatch") {
		t.Errorf("%+v", r)
	}
	testkit.Until(t, "the unverified volume is removed", func() bool { return n.Volumes() == "[base web]" })
}
