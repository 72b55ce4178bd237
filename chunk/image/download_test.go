package image

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cairnstore/cairn/proto/status"
)

// An image is downloaded and unpacked, and accepted only if it has the expected checksum.
func TestDownloadVerifiesChecksum(t *testing.T) {
	f := newFolder(t)
	f.write("d.raw.gz", gz(t, disk))
	web := httptest.NewServer(http.FileServer(http.Dir(f.dir)))
	defer web.Close()
	packed := sha256.Sum256(f.read("d.raw.gz"))
	other := sha256.Sum256(f.read("d.raw"))
	url := web.URL + "/d.raw.gz?key=1"

	for _, s := range []Source{{Path: url}, {Path: url, SHA256: packed[:]}, {Path: f.at("d.raw"), SHA256: other[:]}} {
		s.Web = true
		if got, err := f.open(s); err != nil || !bytes.Equal(got, disk) {
			t.Errorf("%s: %d bytes, %v", s.Path, len(got), err)
		}
	}
	for _, path := range []string{url, f.at("d.raw.gz")} {
		if _, err := f.open(Source{Path: path, Web: true, SHA256: other[:]}); status.Of(err) != status.Corrupt {
			t.Errorf("%s with another checksum: %v", path, err)
		}
	}
	if _, err := f.open(Source{Path: web.URL + "/none", Web: true}); status.Of(err) != status.NotFound || !strings.Contains(err.Error(), "404") {
		t.Errorf("an image that is not there: %v", err)
	}
}

func TestParseSHA256(t *testing.T) {
	digits := strings.Repeat("Ab", sha256.Size)
	for text, ok := range map[string]bool{digits: true, "sha256:" + digits: true, " " + digits + "\n": true, "": false, digits[2:]: false, digits + "00": false, "x" + digits[1:]: false} {
		if _, err := ParseSHA256(text); (err == nil) != ok {
			t.Errorf("%q: %v", text, err)
		}
	}
}

// No message shows the user, password or signature of a URL, or of one that it redirects to.
func TestDownloadHidesSecretsOfURL(t *testing.T) { synctest.Test(t, testDownloadHidesSecretsOfURL) }

func testDownloadHidesSecretsOfURL(t *testing.T) {
	inMemory(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/moved":
			http.Redirect(w, r, "/broken?signature=secret", http.StatusFound)
		case "/broken":
			if strings.Contains(r.Referer(), "secret") {
				t.Errorf("the target of a redirect learns %s", r.Referer())
			}
			panic(http.ErrAbortHandler)
		case "/none":
			http.NotFound(w, r)
		}
	})
	for _, url := range []string{"http://AT/empty?signature=secret", "http://secret:secret@AT/none#secret", "http://secret@AT/broken?secret",
		"http://AT/moved?secret", "http://me:secret%@AT/none", "ftp://me:secret@AT/none"} {
		url = strings.Replace(url, "AT", "example.com", 1)
		said := ErrChanged(url).Error()
		_, err := Open(t.Context(), Source{Path: url, Web: true, Say: func(format string, args ...any) { said += fmt.Sprintf(format, args...) }})
		if err == nil || strings.Contains(said+err.Error(), "secret") || !strings.Contains(err.Error(), "://") {
			t.Errorf("%s: %s: %v", url, said, err)
		}
	}
}
