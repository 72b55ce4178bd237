package backup

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/cairnstore/cairn/proto/status"
)

// s3Buckets creates a bucket with Object Lock and one without.
func s3Buckets(t *testing.T, server S3Config) (locking, plain *S3) {
	t.Helper()
	open := func(bucket string, lock bool) *S3 {
		b, err := OpenS3With("s3://"+bucket+"/some/prefix", server)
		if err == nil {
			err = b.c.MakeBucket(t.Context(), bucket, minio.MakeBucketOptions{ObjectLocking: lock})
		}
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	return open("locking", true), open("plain", false)
}

// ransack tries to shorten the lock of every version in the bucket and to delete it, and then covers
// every object with another version, a delete marker or both. It returns how many versions it deleted.
func ransack(t *testing.T, b *S3) (deleted int) {
	t.Helper()
	ctx, n := t.Context(), 0
	soon, governance := time.Now().Add(time.Minute), minio.Governance
	err := b.Versions(ctx, "", func(vs []ObjectVersion) (err error) {
		name := vs[0].Name
		for _, v := range vs {
			_ = b.c.PutObjectRetention(ctx, b.bucket, b.prefix+name, minio.PutObjectRetentionOptions{GovernanceBypass: true, Mode: &governance, RetainUntilDate: &soon, VersionID: v.ID})
			if b.c.RemoveObject(ctx, b.bucket, b.prefix+name, minio.RemoveObjectOptions{GovernanceBypass: true, VersionID: v.ID}) == nil {
				deleted++
			}
		}
		if n++; n%3 != 0 {
			err = b.Put(ctx, name, []byte("pay us"))
		}
		if n%3 != 1 {
			err = errors.Join(err, b.Remove(ctx, name))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return deleted
}

// On a real S3 server, nothing that the repository's own credentials can do destroys a locked backup,
// not even one that reuses objects from before the lock, or one of format 3 whose lock was renewed.
func TestLongImmutableBackupsOnS3(t *testing.T) { onS3Servers(t, checkImmutableBackups) }

func checkImmutableBackups(t *testing.T, server S3Config) {
	ctx := t.Context()
	b, plain := s3Buckets(t, server)
	if _, err := Init(ctx, plain, InitOptions{Lock: day}); status.Of(err) != status.Unsupported || checkEmpty(ctx, plain) != nil {
		t.Errorf("a bucket without Object Lock: %v", err)
	}
	r := newLooseRepoIn(t, b, "secret")
	loose := backUpText(t, r, "0", "of format 3")
	ok(t, r.Upgrade(ctx))
	d := &disk{data: make([]byte, ChunkBytes+PieceBytes), dirty: Dirty{}}
	d.write(0, []byte("inherited"))
	d.write(ChunkBytes, []byte("replaced"))
	unlocked := backUp(t, r, d, "1", nil)
	backUpText(t, r, "2", "found by its name")
	ok(t, r.SetLock(ctx, day))
	d.write(ChunkBytes, []byte("new data"))
	locked := backUp(t, r, d, "3", unlocked)
	backUpText(t, r, "4", "found by its name")
	ok(t, r.PutDocument(ctx, &Index{Volume: DocumentName(DocumentVM, "web"), ID: "3", Parts: []string{locked.Name()}}, []byte("manifest")))
	if left := time.Until(time.Unix(locked.LockedUntilUnix, 0)); left < day-time.Hour || left > day*4/3 {
		t.Errorf("locked for %v", left)
	}
	if err := r.Expire(ctx, locked.Name()); !errors.Is(err, ErrLocked) {
		t.Errorf("a locked backup expires: %v", err)
	}
	ok(t, r.Expire(ctx, unlocked.Name()))
	if s, err := r.Sweep(ctx, SweepOptions{}); err != nil || s.Freed != 0 || s.Doubtful != 0 { // its pack is still needed
		t.Errorf("swept %+v, %v", s, err)
	}
	ok(t, r.SetLock(ctx, 3*day))
	for _, x := range []*Index{loose, locked} {
		if until, err := r.RenewLock(ctx, x); err != nil || time.Until(until) < 3*day-time.Hour {
			t.Errorf("%s is renewed until %v, %v", x.Name(), until, err)
		}
	}
	before := time.Now() // the server has this clock, but its Date header is up to two seconds old

	for range 2 {
		if ransack(t, b) == 0 {
			t.Fatal("the credentials cannot delete anything")
		}
	}
	ok(t, (&record{Format: formatName, Version: Version}).put(ctx, b, formatName))
	r, err := Open(ctx, b, false, given("secret"))
	ok(t, err)
	for now := before; !now.After(before.Add(time.Second)); { // the storage's times are in seconds
		now, err = b.Now(ctx)
		ok(t, err)
	}
	ok(t, r.putEmpty(ctx, indexFile{"db", "3", 9, stateDropped}.path()))
	then, err := r.AsOf(before.Add(time.Second))
	ok(t, err)
	l, err := then.List(ctx, "")
	ok(t, err)
	if got := strings.Join(namesOf(l.all()), " "); got != "db@0 db@3 db@4 vm=web@3" {
		t.Fatalf("listed %s", got)
	}
	manifest, err := then.ReadDocument(ctx, l.Documents[0])
	if !bytes.HasPrefix(restored(t, then, l.Complete[0]), []byte("of format 3")) {
		t.Error("the backup of format 3 has changed")
	}
	if !bytes.Equal(restored(t, then, l.Complete[1]), d.data) || string(manifest) != "manifest" {
		t.Errorf("the VM has changed: %v", err)
	}
	if x, err := r.Find(ctx, "db@4"); err != nil || !bytes.HasPrefix(restored(t, r, x), []byte("found by its name")) {
		t.Errorf("without a time: %v", err)
	}

	// A later backup locks the intact versions, not those that cover them.
	r, err = OpenKnown(ctx, b, r.Identity())
	ok(t, err)
	after := backUpText(t, r, "5", "found by its name")
	ransack(t, b)
	if !bytes.HasPrefix(restored(t, r, after), []byte("found by its name")) {
		t.Error("the backup after the attack has changed")
	}
}

// Failures of a real S3 server and of its surroundings are told from damage.
func TestLongOutsideCausesOnS3(t *testing.T) { onS3Servers(t, checkOutsideCauses) }

func checkOutsideCauses(t *testing.T, server S3Config) {
	for want, secret := range map[Cause]string{Missing: server.SecretKey, Denied: "expired"} {
		b, err := OpenS3With("s3://absent", S3Config{Endpoint: server.Endpoint, Region: server.Region, AccessKey: server.AccessKey, SecretKey: secret})
		ok(t, err)
		if _, err := OpenKnown(t.Context(), b, Identity{ID: "1"}); Outside(err) != want {
			t.Errorf("%q instead of %q: %v", Outside(err), want, err)
		}
	}
}

// A shorter period covers the locked record with a new version, and a delete marker covers an index.
func TestLongCoveredVersionsKeepTheirLocksOnS3(t *testing.T) {
	onS3Servers(t, checkCoveredVersionsKeepTheirLocks)
}

func checkCoveredVersionsKeepTheirLocks(t *testing.T, server S3Config) {
	ctx := t.Context()
	b, _ := s3Buckets(t, server)
	r, err := Init(ctx, b, InitOptions{Lock: day})
	ok(t, err)
	first := backUpText(t, r, "1", "old")
	ok(t, r.SetLock(ctx, 2*time.Hour))
	backUpText(t, r, "2", "new")
	var names []string
	ok(t, b.List(ctx, "volumes/", func(name string) error { names = append(names, name); return nil }))
	for _, name := range names {
		ok(t, b.Remove(ctx, name))
	}
	if err := r.Expire(ctx, first.Name()); !errors.Is(err, ErrLocked) {
		t.Errorf("a locked backup behind a delete marker expires: %v", err)
	}
	if s, err := r.Sweep(ctx, SweepOptions{}); err != nil || s.Freed != 0 {
		t.Errorf("swept %+v, %v", s, err)
	}
}
