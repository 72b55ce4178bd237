package image

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// inMemory lets handler answer every download of a test, so that the test can run in virtual time.
func inMemory(t *testing.T, handler http.HandlerFunc) {
	old := client.Transport
	client.Transport = httptest.NewTestServer(t, handler).Client().Transport
	t.Cleanup(func() { client.Transport = old })
}

// answers gives each request the next answer, and repeats the last. It returns the count of requests.
func answers(t *testing.T, each ...http.HandlerFunc) *atomic.Int32 {
	var count atomic.Int32
	inMemory(t, func(w http.ResponseWriter, r *http.Request) { each[min(int(count.Add(1)), len(each))-1](w, r) })
	return &count
}

// whole serves a file, with ranges.
func whole(content []byte, etag string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", etag)
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(content))
	}
}

// until passes on the first n bytes of an answer's body, and then continues with then.
func until(n int, answer, then http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		all := httptest.NewRecorder()
		answer(all, r)
		for name := range all.Header() {
			w.Header().Set(name, all.Header().Get(name))
		}
		w.WriteHeader(all.Code)
		_, _ = w.Write(all.Body.Next(n)) // the client may have hung up
		w.(http.Flusher).Flush()
		if all.Body.Len() > 0 {
			then(w, r)
		}
	}
}

func reset(http.ResponseWriter, *http.Request)      { panic(http.ErrAbortHandler) }
func silent(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }

func code(code int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }
}

// unsized serves a file in chunks, without a length.
func unsized(content []byte) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(content) } // the client may have hung up
}

func fetch(t *testing.T, s Source) ([]byte, error) {
	s.Path, s.Web, s.Say = cmp.Or(s.Path, "http://example.com/d?signature=1"), true, t.Logf
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	img, err := Open(ctx, s)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(io.NewSectionReader(img, 0, img.Size))
	if sum := sha256.Sum256(b); s.Format == "" && !bytes.Equal(img.Downloaded, sum[:]) {
		t.Error("the checksum is not that of the file")
	}
	return b, errors.Join(err, img.Close())
}

func TestDownloadSurvivesTransientFailures(t *testing.T) {
	const cut = 10_000
	file, unversioned := whole(streamed, `"1"`), whole(streamed, "")
	changedLater, changedEarlier := slices.Concat(streamed[:cut], []byte("new"), streamed), slices.Concat([]byte("A"), streamed[1:])
	shortRange := func(w http.ResponseWriter, _ *http.Request) { // ends properly, but too soon
		w.Header().Set("ETag", `"1"`)
		w.Header().Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", cut, len(streamed)-1, len(streamed)))
		w.WriteHeader(http.StatusPartialContent)
		_, _ = w.Write(streamed[cut : 2*cut]) // the client may have hung up
	}
	unmarkedHalf := func(w http.ResponseWriter, r *http.Request) { // only the end of the connection ends it
		w.Header().Set("Transfer-Encoding", "identity")
		unsized(streamed[:len(streamed)/2])(w, r)
	}
	type then = []http.HandlerFunc
	for name, c := range map[string]struct {
		answers  then
		requests int32
		want     []byte
		kind     status.Kind
	}{
		"reset":                   {then{until(cut, file, reset), file}, 2, streamed, status.OK},
		"reset in the first page": {then{until(10, file, reset), file}, 2, streamed, status.OK},
		"reset before an answer":  {then{reset, file}, 2, streamed, status.OK},
		"every answer is reset":   {then{until(headBytes, file, reset)}, 9, streamed, status.OK},
		"silent":                  {then{until(cut, file, silent), file}, 2, streamed, status.OK},
		"silent before an answer": {then{silent, file}, 2, streamed, status.OK},
		"busy":                    {then{code(503), code(429), code(408), code(502), file}, 5, streamed, status.OK},
		"busy after a reset":      {then{until(cut, file, reset), code(503), file}, 3, streamed, status.OK},
		"short range":             {then{until(cut, file, reset), shortRange, file}, 3, streamed, status.OK},
		"no version":              {then{until(cut, unversioned, reset), until(cut/2, unversioned, reset), unversioned}, 3, streamed, status.OK},
		"no length":               {then{until(cut, unsized(streamed), reset), unsized(streamed)}, 2, streamed, status.OK},
		"cut again, unmarked":     {then{until(cut, file, reset), unmarkedHalf, file}, 3, streamed, status.OK},
		"another mirror":          {then{until(cut, file, reset), whole(streamed, `"2"`)}, 3, streamed, status.OK},
		"changed after the cut":   {then{until(cut, file, reset), whole(changedLater, `"2"`)}, 3, changedLater, status.OK},
		"changed before the cut":  {then{until(cut, file, reset), whole(changedEarlier, `"2"`)}, 3, nil, status.Conflict},
		"changed, no version":     {then{until(cut, unversioned, reset), whole(changedEarlier, "")}, 2, nil, status.Conflict},
		"shrunk":                  {then{until(cut, file, reset), whole(streamed[:cut/2], `"2"`)}, 3, nil, status.Conflict},
		"removed":                 {then{until(cut, file, reset), code(404)}, 2, nil, status.NotFound},
		"expired":                 {then{until(cut, file, reset), code(403)}, 2, nil, status.Permission},
		"never answers":           {then{reset}, 3, nil, status.Unavailable},
		"stays busy":              {then{code(503)}, 8, nil, status.Unavailable},
		"stays silent":            {then{until(cut, file, silent), silent}, 8, nil, status.Unavailable},
		"always cut at one place": {then{until(cut, unversioned, reset)}, 8, nil, status.Unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				requests := answers(t, c.answers...)
				got, err := fetch(t, Source{})
				if status.Of(err) != c.kind || !bytes.Equal(got, c.want) || requests.Load() != c.requests {
					t.Errorf("%d bytes after %d requests: %v", len(got), requests.Load(), err)
				}
				if Interrupted(err) != (c.requests == failuresMax) {
					t.Errorf("interrupted is %v: %v", Interrupted(err), err)
				}
			})
		})
	}
}

func TestDownloadPausesAsTheServerAsks(t *testing.T) {
	for header, want := range map[string]time.Duration{"": time.Second, "-5": time.Second, "20": 20 * time.Second, "99999999999": time.Minute,
		"Sat, 01 Jan 2000 00:00:40 GMT": 40 * time.Second} {
		synctest.Test(t, func(t *testing.T) { // whose clock starts with that day
			start := time.Now()
			answers(t, func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Retry-After", header)
				w.WriteHeader(http.StatusServiceUnavailable)
			}, whole(streamed, ""))
			if _, err := fetch(t, Source{}); err != nil || time.Since(start) != want {
				t.Errorf("Retry-After %q: paused for %s, %v", header, time.Since(start), err)
			}
		})
	}
}

// A volume that takes long to write is no silence of the server.
func TestStreamWaitsForItsReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		requests := answers(t, whole(streamed, `"1"`))
		in, _, err := OpenStream(t.Context(), Source{Path: "http://example.com/d", Web: true, Say: t.Logf})
		if err != nil {
			t.Fatal(err)
		}
		defer in.Close()
		<-time.After(time.Hour)
		if err := in.Fill(make([]byte, len(streamed))); err != nil || requests.Load() != 2 { // one is for the tail
			t.Errorf("%d requests, %v", requests.Load(), err)
		}
	})
}

func TestStreamLeavesALongOutageToItsTask(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := whole(streamed, `"1"`)
		answers(t, until(10_000, file, silent), file, code(503), file)
		in, _, err := OpenStream(t.Context(), Source{Path: "http://example.com/d", Web: true, Say: t.Logf})
		if err != nil {
			t.Fatal(err)
		}
		defer in.Close()
		got := make([]byte, len(streamed))
		if err := cmp.Or(in.Fill(got[:5000]), in.Fill(got[5000:])); status.Of(err) != status.Unavailable || in.Position().Offset != 5000 {
			t.Fatalf("at byte %d: %v", in.Position().Offset, err)
		}
		if err := cmp.Or(in.Connect(t.Context()), in.Fill(got[5000:])); err != nil || !bytes.Equal(got, streamed) {
			t.Errorf("the next attempt: %v", err)
		}
	})
}

// Without a length or chunks, a server that dies looks like one that has finished.
func TestDownloadWithAnUnmarkedEnd(t *testing.T) {
	partitioned := make([]byte, 1<<20)
	partitioned[446+4], partitioned[510], partitioned[511] = 0x83, 0x55, 0xaa
	binary.LittleEndian.PutUint64(partitioned[446+8:], 2047<<32|1) // sectors 1 to 2047
	zipped := gz(t, partitioned)
	for _, c := range []struct {
		content []byte
		format  string
		ok      bool
	}{{partitioned, "", true}, {partitioned[:1<<19], "", false}, {zipped, "raw.gz", true}, {zipped[:len(zipped)/2], "raw.gz", false}} {
		synctest.Test(t, func(t *testing.T) {
			answers(t, func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Transfer-Encoding", "identity")
				unsized(c.content)(w, r)
			})
			if _, err := fetch(t, Source{Format: c.format}); (err == nil) != c.ok || err != nil && !strings.Contains(err.Error(), "the server sends no length") {
				t.Errorf("%d bytes of %q: %v", len(c.content), c.format, err)
			}
		})
	}
}
