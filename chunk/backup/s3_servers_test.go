package backup

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"net/http"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/s3lab"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// startMinIO returns a server and its configuration, which lacks the region.
func startMinIO(t *testing.T) (*s3lab.Server, S3Config) {
	t.Helper()
	program := os.Getenv("CAIRN_MINIO")
	if program == "" {
		testenv.Missing(t, "MinIO (CAIRN_MINIO)")
	}
	s, err := s3lab.StartMinIO(t.Context(), program, t.TempDir())
	ok(t, err)
	t.Cleanup(func() { ok(t, s.Close()) })
	return s, S3Config{Endpoint: s.URL, AccessKey: s.AccessKey, SecretKey: s.SecretKey}
}

// onS3Servers runs a test against each real server.
func onS3Servers(t *testing.T, test func(*testing.T, S3Config)) {
	testenv.Long(t)
	t.Run("versitygw", func(t *testing.T) {
		s := testenv.StartS3(t)
		test(t, S3Config{Endpoint: s.Endpoint, Region: s.Region, AccessKey: s.AccessKey, SecretKey: s.SecretKey})
	})
	t.Run("MinIO", func(t *testing.T) {
		_, c := startMinIO(t)
		test(t, c)
	})
}

func TestLongUnreliableS3(t *testing.T) {
	testenv.Long(t)
	ctx := t.Context()
	server, config := startMinIO(t)
	b, err := OpenS3With("s3://"+s3lab.Bucket, config)
	ok(t, err)
	cut := s3lab.Fault{Cut: true, Delay: 50 * time.Millisecond}
	server.Inject(s3lab.Every(4, cut, cut, s3lab.Fault{Status: http.StatusServiceUnavailable, Code: "SlowDown"}))
	r, err := Init(ctx, b, InitOptions{Passphrase: "secret"})
	ok(t, err)
	d, data := &disk{data: make([]byte, ChunkBytes), dirty: Dirty{}}, make([]byte, 40<<20)
	_, _ = rand.Read(data) // never fails
	d.write(0, data)
	x := backUp(t, r, d, "1", nil)
	_, err = r.Sweep(ctx, SweepOptions{})
	ok(t, err)
	if bad, _, err := r.Verify(ctx, []*Index{x}, func(int64) {}); err != nil || len(bad) > 0 {
		t.Errorf("verification: %v, %v", bad, err)
	}
	server.Take()
	if !bytes.Equal(restored(t, r, x), d.data) {
		t.Error("the restored data differs")
	}
	if got := server.Take().Downloaded; got > int64(len(data))*3/2 {
		t.Errorf("the restore has downloaded %d MiB", got>>20)
	}

	server.Inject(nil)
	var want, got []string
	for i := range 1001 { // two pages
		want = append(want, fmt.Sprintf("many/%04d", i))
		ok(t, b.Put(ctx, want[i], nil))
	}
	if data, err := b.getRange(ctx, want[0], "", 5, data); err != nil || len(data) > 0 {
		t.Errorf("%d bytes beyond the end: %v", len(data), err)
	}
	server.Take()
	server.Inject(s3lab.Every(2, cut))
	ok(t, b.List(ctx, "many/", func(name string) error { got = append(got, name); return nil }))
	if n := server.Take().Requests; !slices.Equal(got, want) || n != 4 {
		t.Errorf("listed %d names in %d requests", len(got), n)
	}
}
