package api_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
)

func jsonText(t *testing.T, v any) string {
	t.Helper()
	text, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// upload sends size bytes, and returns the status code, or 0 if the request broke off.
func (b *browser) upload(path string, content io.Reader, size int) (code int, response string) {
	b.t.Helper()
	req, err := http.NewRequest(http.MethodPut, b.url+path, content)
	if err != nil {
		b.t.Fatal(err)
	}
	if req.ContentLength = int64(size); b.token != "" {
		req.Header.Set("Authorization", "Bearer "+b.token)
	}
	res, err := b.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer func() { _ = res.Body.Close() }()
	text, _ := io.ReadAll(res.Body) // the transport has read it
	return res.StatusCode, string(text)
}

// An upload creates an image with exactly its content, or nothing.
func uploads(t *testing.T, c *cluster, a *browser) {
	var token api.Token
	a.post("/tenants", fields{"name": "red"})
	a.want(http.StatusOK, "POST", "/api-tokens", fields{"name": "eve", "tenant": "red"}, &token)
	eve := c.browser(t, token.Token)
	content := slices.Concat(bytes.Repeat([]byte{7}, 3<<20), make([]byte, 1<<20), []byte("the end"))
	send := func(b *browser, path string, content []byte, want int, says string) {
		t.Helper()
		if code, text := b.upload(path, bytes.NewReader(content), len(content)); code != want || !strings.Contains(text, says) {
			t.Errorf("PUT %s: %d %s", path, code, text)
		}
	}
	send(eve, "/images/red.bad?sha256="+strings.Repeat("0", 64), content, http.StatusBadRequest, "checksum")
	send(eve, "/images/red.bad", []byte("QFI\xfb\x00\x00\x00\x03"), http.StatusBadRequest, "looks like qcow2")
	send(eve, "/images/red.bad?file=d.qcow2", []byte("QFI\xfb\x00\x00\x00\x03"), http.StatusForbidden, "only administrators")
	send(eve, "/images/red.bad", slices.Concat(content, []byte("koly\x00\x00\x00\x04\x00\x00\x02\x00"), make([]byte, 500)), http.StatusBadRequest, "looks like dmg")
	send(a, "/images/bad?file=disk.img", slices.Concat([]byte("QFI\xfb\x00\x00\x00\x03"), make([]byte, 4088)), http.StatusBadRequest, "format raw")
	send(eve, "/images/red.bad?format=vhd", content, http.StatusForbidden, "only administrators")
	send(eve, "/images/red.bad?file=azure.VHD", content, http.StatusForbidden, "only administrators")
	send(a, "/images/bad?file=cut.gz", []byte("\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03\x4b"), http.StatusBadRequest, "cut.gz is damaged")
	send(eve, "/images/red.bad", nil, http.StatusBadRequest, "Content-Length")
	send(c.browser(t, ""), "/images/bad", []byte("x"), http.StatusUnauthorized, "")
	if code, _ := eve.upload("/images/red.cut", io.MultiReader(bytes.NewReader(content[:2<<20]), iotest.ErrReader(io.ErrClosedPipe)), len(content)); code != 0 {
		t.Errorf("half an upload has the status %d", code)
	}
	for end := time.Now().Add(time.Minute); !slices.ContainsFunc(read[[]api.Task](eve, "/tasks"), func(x api.Task) bool {
		return strings.Contains(x.Command, "red.cut") && x.State == "failed"
	}); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("half an upload does not fail: %+v", read[[]api.Task](eve, "/tasks"))
		}
	}

	send(eve, fmt.Sprintf("/images/red.good?file=disk.img&sha256=%x", sha256.Sum256(content)), content, http.StatusOK, "")
	if images := read[[]volumeops.Golden](eve, "/images"); len(images) != 1 || images[0].From != "disk.img" || images[0].SizeBytes != 4<<20+4096 || len(read[[]clusterops.VolumeRow](eve, "/volume-rows")) != 1 {
		t.Fatalf("the images are %+v, and the volumes %+v", images, read[[]clusterops.VolumeRow](eve, "/volume-rows"))
	}
	if got := read[volumeops.Changes](eve, "/volumes/red.good/diff"); got.Changed != 3<<20+4096 || got.Ranges[len(got.Ranges)-1].Offset != 4<<20 {
		t.Errorf("the image has %+v", got)
	}
}
