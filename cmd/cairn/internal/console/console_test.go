package console

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// files returns the contents of the files under dir, by relative path.
func files(t *testing.T, dir string) map[string]string {
	t.Helper()
	out := map[string]string{}
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(filepath.Join(dir, path))
		out[path] = string(b)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// The checked-in dist directory matches a fresh build of the source.
func TestPagesAreBuiltFromTheirSource(t *testing.T) {
	if _, err := os.Stat("web/node_modules"); err != nil {
		testenv.Missing(t, "web/node_modules")
	}
	testenv.Programs(t, "node")
	dir := t.TempDir()
	cmd := exec.Command("node", "node_modules/vite/bin/vite.js", "build", "--outDir", dir, "--emptyOutDir", "--logLevel", "warn")
	cmd.Dir = "web"
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	want, got := files(t, dir), files(t, "dist")
	for name := range want {
		if got[name] != want[name] {
			t.Errorf("dist/%s is not what the source gives: run `make console`", name)
		}
	}
	if len(got) != len(want) {
		t.Errorf("dist has %d files, and the source gives %d: run `make console`", len(got), len(want))
	}
}

// The page refers only to assets that the node serves, and client-side routes return the page.
func TestPagesLoadFromTheNodeAlone(t *testing.T) {
	srv := httptest.NewServer(http.StripPrefix("/cairn", Handler("/cairn")))
	defer srv.Close()
	res := httptest.NewRecorder()
	srv.Config.Handler.ServeHTTP(res, httptest.NewRequest(http.MethodGet, "/cairn/volumes/db", nil))
	page := res.Body.String()
	for _, ref := range regexp.MustCompile(`(?:src|href)="([^"]+)"`).FindAllStringSubmatch(page, -1) {
		if !strings.HasPrefix(ref[1], "/cairn/") {
			t.Errorf("the page loads %s", ref[1])
			continue
		}
		if kind := get(t, srv.URL+ref[1]); strings.HasPrefix(kind, "text/html") {
			t.Errorf("%s is not there", ref[1])
		}
	}
	if kind := get(t, srv.URL+"/cairn/volumes/db"); !strings.HasPrefix(kind, "text/html") {
		t.Errorf("a place in the console is %s", kind)
	}
}

// get fetches a URL and returns its content type.
func get(t *testing.T, url string) string {
	t.Helper()
	res, err := http.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	if err := res.Body.Close(); err != nil || res.StatusCode != http.StatusOK {
		t.Errorf("%s: %d, %v", url, res.StatusCode, err)
	}
	return res.Header.Get("Content-Type")
}
