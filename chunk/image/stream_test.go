package image

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// webFile is a file and the way in which a server offers it.
type webFile struct {
	content  []byte
	etag     string
	modified time.Time
	noRanges bool
	code     int // answers with only this
}

// serve returns a source that has the file, and a count of the requests for all of it.
func (f webFile) serve(t *testing.T) (Source, *atomic.Int32) {
	var whole atomic.Int32
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if f.noRanges {
			r.Header.Del("Range")
		}
		if r.Header.Get("Range") == "" {
			whole.Add(1)
		}
		if f.etag != "" {
			w.Header().Set("ETag", f.etag)
		}
		if f.code != 0 {
			w.WriteHeader(f.code)
			return
		}
		http.ServeContent(w, r, "", f.modified, bytes.NewReader(f.content))
	}))
	t.Cleanup(web.Close)
	return Source{Path: web.URL, Web: true, Say: t.Logf}, &whole
}

var streamed = bytes.Repeat([]byte("a raw disk."), 3000)

func TestOnlyResumableDownloadsAreStreams(t *testing.T) {
	past, zipped := time.Unix(1e9, 0), gz(t, disk)
	for len(zipped) < 2*headBytes { // empty members
		zipped = append(zipped, gz(t, nil)...)
	}
	dmg := slices.Concat(streamed, []byte("koly\x00\x00\x00\x04"), make([]byte, tailBytes-8))
	for name, c := range map[string]struct {
		webFile
		format string
		stream bool
		want   []byte // of an Image; nil for an error
	}{
		"ETag":               {webFile{content: streamed, etag: `"1"`}, "", true, nil},
		"modification time":  {webFile{content: streamed, modified: past}, "", true, nil},
		"declared raw":       {webFile{content: zipped, etag: `"1"`}, "ISO", true, nil},
		"no version":         {webFile{content: streamed}, "", false, streamed},
		"weak ETag":          {webFile{content: streamed, etag: `W/"1"`}, "", false, streamed},
		"still being edited": {webFile{content: streamed, modified: time.Now().Add(time.Hour)}, "", false, streamed},
		"ranges are ignored": {webFile{content: streamed, etag: `"1"`, noRanges: true}, "", false, streamed},
		"compressed":         {webFile{content: zipped, etag: `"1"`}, "raw.gz", false, disk},
		"format in the tail": {webFile{content: dmg, etag: `"1"`}, "", false, nil},
		"another format":     {webFile{content: streamed, etag: `"1"`}, "qcow2", false, nil},
	} {
		src, _ := c.serve(t)
		src.Format = c.format
		in, img, err := OpenStream(t.Context(), src)
		var got []byte
		if in != nil {
			in.Close()
		} else if img != nil {
			got, err = io.ReadAll(io.NewSectionReader(img, 0, img.Size))
			err = cmp.Or(err, img.Close())
		}
		if (in != nil) != c.stream || !bytes.Equal(got, c.want) {
			t.Errorf("%s: stream %v, %d bytes, %v", name, in != nil, len(got), err)
		}
	}
}

func TestStreamResumes(t *testing.T) {
	const cut = 10_001
	src, _ := webFile{content: streamed, etag: `"1"`}.serve(t)
	first, _, err := OpenStream(t.Context(), src)
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	if err := first.Fill(make([]byte, cut)); err != nil {
		t.Fatal(err)
	}
	flipped := func(at int) []byte {
		b := bytes.Clone(streamed)
		b[at]++
		return b
	}
	sum := sha256.Sum256(streamed)
	for name, c := range map[string]struct {
		webFile
		whole int32
		want  status.Kind
	}{
		"same file":           {webFile{content: streamed, etag: `"1"`}, 0, status.OK},
		"another mirror":      {webFile{content: streamed, etag: `"2"`}, 1, status.OK},
		"no more ranges":      {webFile{content: streamed, etag: `"1"`, noRanges: true}, 1, status.OK},
		"changed before":      {webFile{content: flipped(cut - 1), etag: `"2"`}, 1, status.Conflict},
		"changed after":       {webFile{content: flipped(cut), etag: `"2"`}, 1, status.Corrupt},
		"changed unannounced": {webFile{content: flipped(cut), etag: `"1"`}, 0, status.Corrupt},
		"shorter":             {webFile{content: streamed[:cut-1], etag: `"1"`}, 1, status.Conflict},
		"longer":              {webFile{content: slices.Concat(streamed, streamed), etag: `"1"`}, 1, status.Conflict},
		"removed":             {webFile{code: http.StatusNotFound}, 0, status.NotFound},
	} {
		src, whole := c.serve(t)
		src.SHA256 = sum[:]
		in, rest := ResumeStream(src, first.Position()), make([]byte, len(streamed)-cut)
		err := in.Connect(t.Context())
		if err == nil {
			err = in.Fill(rest)
		}
		in.Close()
		if status.Of(err) != c.want || whole.Load() != c.whole || err == nil && !bytes.Equal(rest, streamed[cut:]) {
			t.Errorf("%s: %v, after %d whole downloads", name, err, whole.Load())
		}
		if err != nil && in.Position().Offset != cut {
			t.Errorf("%s: the position has advanced to %d", name, in.Position().Offset)
		}
	}
}

// Two builds of an image have the same size and modification time.
func TestStreamNoticesAChangedRedirect(t *testing.T) {
	var latest atomic.Value
	latest.Store("/1")
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/latest" {
			http.Redirect(w, r, latest.Load().(string), http.StatusFound)
			return
		}
		http.ServeContent(w, r, "", time.Unix(1e9, 0), bytes.NewReader(slices.Concat([]byte(r.URL.Path), streamed)))
	}))
	defer web.Close()
	in, _, err := OpenStream(t.Context(), Source{Path: web.URL + "/latest", Web: true, Say: t.Logf})
	if err == nil {
		err = in.Fill(make([]byte, 100))
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		target string
		want   status.Kind
	}{{"/1?signature=new", status.OK}, {"/2", status.Conflict}} {
		in.Close()
		latest.Store(c.target)
		if err := in.Connect(t.Context()); status.Of(err) != c.want {
			t.Errorf("redirected to %s: %v", c.target, err)
		}
	}
	in.Close()
}
