// This file is the slow web server from which the task benchmark imports, and its slow S3 storage.

package bench

import (
	"context"
	"encoding/xml"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// pacer limits the rate of transfers.
type pacer struct {
	mu     sync.Mutex
	perMiB time.Duration // 0: no limit
	next   time.Time
}

func (p *pacer) set(perMiB time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.perMiB = perMiB
}

func (p *pacer) wait(bytes int) {
	p.mu.Lock()
	if oldest := time.Now().Add(-100 * time.Millisecond); p.next.Before(oldest) { // makes up for long sleeps
		p.next = oldest
	}
	p.next = p.next.Add(p.perMiB * time.Duration(bytes) >> 20)
	due := p.next
	p.mu.Unlock()
	time.Sleep(time.Until(due))
}

type pacedFile struct {
	io.ReadSeeker
	pace *pacer
}

func (f pacedFile) Read(p []byte) (int, error) {
	n, err := f.ReadSeeker.Read(p)
	f.pace.wait(n)
	return n, err
}

// taskServer serves a file at /image, never answers at /stalled, and has the S3 bucket "bucket", which
// accepts any credentials.
type taskServer struct {
	*http.Server
	url                string
	image, objects     string // a file and a directory
	download, get, put pacer
}

func startTaskServer(dir, image string) (*taskServer, error) {
	s := &taskServer{image: image, objects: filepath.Join(dir, "objects")}
	if err := os.Mkdir(s.objects, 0o700); err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	mux := http.NewServeMux()
	for pattern, handle := range map[string]func(http.ResponseWriter, *http.Request) error{
		"GET /image":      func(w http.ResponseWriter, r *http.Request) error { return serveFile(w, r, s.image, &s.download) },
		"GET /stalled":    func(_ http.ResponseWriter, r *http.Request) error { <-r.Context().Done(); return nil },
		"GET /bucket/{$}": s.list,
		"GET /bucket/":    func(w http.ResponseWriter, r *http.Request) error { return serveFile(w, r, s.file(r), &s.get) },
		"PUT /bucket/":    s.store,
		"DELETE /bucket/": s.remove,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := handle(w, r); errors.Is(err, os.ErrNotExist) {
				w.WriteHeader(http.StatusNotFound)
			} else if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
		})
	}
	s.Server, s.url = &http.Server{Handler: mux, ReadHeaderTimeout: time.Minute}, "http://"+l.Addr().String()
	go func() { _ = s.Serve(l) }() // until stop
	return s, nil
}

// stop waits for the last uploads, whose clients must have ended.
func (s *taskServer) stop() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	return s.Shutdown(ctx)
}

// slowDown makes each kind of transfer take this long per MiB.
func (s *taskServer) slowDown(perMiB time.Duration) {
	for _, p := range []*pacer{&s.download, &s.get, &s.put} {
		p.set(perMiB)
	}
}

func serveFile(w http.ResponseWriter, r *http.Request, path string, pace *pacer) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // it was only read
	w.Header().Set("ETag", `"1"`)
	w.Header().Set("Content-Type", "application/octet-stream")
	http.ServeContent(w, r, "", time.Now(), pacedFile{f, pace})
	return nil
}

// file returns the file of the object that a request names.
func (s *taskServer) file(r *http.Request) string {
	return filepath.Join(s.objects, url.PathEscape(strings.TrimPrefix(r.URL.Path, "/bucket/")))
}

func (s *taskServer) store(_ http.ResponseWriter, r *http.Request) error {
	s.put.wait(int(r.ContentLength))
	f, err := os.CreateTemp(filepath.Dir(s.objects), "upload-")
	if err != nil {
		return err
	}
	_, err = io.Copy(f, r.Body)
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), s.file(r))
}

func (s *taskServer) remove(w http.ResponseWriter, r *http.Request) error {
	if err := os.Remove(s.file(r)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (s *taskServer) list(w http.ResponseWriter, r *http.Request) error {
	if !r.URL.Query().Has("list-type") {
		w.WriteHeader(http.StatusNotImplemented)
		return nil
	}
	files, err := os.ReadDir(s.objects)
	if err != nil {
		return err
	}
	type object struct{ Key string }
	type ListBucketResult struct{ Contents []object }
	var found []object
	for _, f := range files {
		if key, err := url.PathUnescape(f.Name()); err == nil && strings.HasPrefix(key, r.URL.Query().Get("prefix")) {
			found = append(found, object{key})
		}
	}
	slices.SortFunc(found, func(a, b object) int { return strings.Compare(a.Key, b.Key) })
	return xml.NewEncoder(w).Encode(ListBucketResult{found})
}
