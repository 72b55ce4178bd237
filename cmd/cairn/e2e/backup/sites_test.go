// This file sets up clusters that follow each other's backups.

package backup_test

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/cairnstore/cairn/chaos/rig/s3lab"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// siteStorage is the S3 server of all sites. It fails the test if the reader's key is used for a write.
type siteStorage struct {
	*s3lab.Server
	writer, reader credentials.Value
	faults         atomic.Pointer[func(*http.Request) s3lab.Fault]
}

// readerPolicy has the permissions that docs/how-to/second-site.md asks for.
const readerPolicy = `{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["s3:ListBucket", "s3:GetObject"],
	"Resource": ["arn:aws:s3:::disks", "arn:aws:s3:::disks/*"]}]}`

func startSiteStorage(t *testing.T) *siteStorage {
	testenv.Long(t)
	s := &siteStorage{Server: startMinIO(t)}
	s.writer = credentials.Value{AccessKeyID: s.AccessKey, SecretAccessKey: s.SecretKey}
	role, err := credentials.NewSTSAssumeRole(s.URL, credentials.STSAssumeRoleOptions{AccessKey: s.AccessKey, SecretKey: s.SecretKey, Policy: readerPolicy})
	if err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "MinIO issues a read-only key", func() bool {
		s.reader, err = role.GetWithContext(nil)
		return err == nil
	})
	c, err := minio.New(strings.TrimPrefix(s.URL, "http://"), &minio.Options{Creds: role, Region: s.Region})
	if err == nil {
		_, err = c.PutObject(t.Context(), s3lab.Bucket, "probe", strings.NewReader("x"), 1, minio.PutObjectOptions{})
	}
	if minio.ToErrorResponse(err).Code != "AccessDenied" {
		t.Fatalf("a write with the read-only key: %v", err)
	}
	s.inject(nil)
	s.Inject(func(r *http.Request) s3lab.Fault {
		if s.byReader(r) && r.Method != http.MethodGet && r.Method != http.MethodHead {
			t.Errorf("a read-only registration has sent %s %s", r.Method, r.URL)
		}
		if choose := *s.faults.Load(); choose != nil {
			return choose(r)
		}
		return s3lab.Fault{}
	})
	return s
}

func (s *siteStorage) inject(choose func(*http.Request) s3lab.Fault) { s.faults.Store(&choose) }

func (s *siteStorage) byReader(r *http.Request) bool {
	return strings.Contains(r.Header.Get("Authorization"), s.reader.AccessKeyID)
}

func (s *siteStorage) downloadsData(r *http.Request) bool {
	return s.byReader(r) && strings.Contains(r.URL.Path, "/data/")
}

// interrupt lets the first requests of a kind pass, and calls during while the next ones wait. Those then fail.
func (s *siteStorage) interrupt(t *testing.T, kind func(*http.Request) bool, pass int64, begin, during func()) {
	t.Helper()
	var seen atomic.Int64
	ended := make(chan struct{})
	defer close(ended)
	defer s.inject(nil)
	s.inject(func(r *http.Request) s3lab.Fault {
		if !kind(r) || seen.Add(1) <= pass {
			return s3lab.Fault{}
		}
		<-ended
		return s3lab.Fault{Status: http.StatusServiceUnavailable, Code: "SlowDown"}
	})
	begin()
	testkit.Until(t, "the request to interrupt", func() bool { return seen.Load() > pass })
	during()
}

// site is a cluster. Its policy prod backs up to a repository with the site's name, and its policy dr follows
// another site. After their first runs, both run only on request.
type site struct {
	*testkit.Cluster
	name    string
	storage *siteStorage // nil: the repositories are directories
}

func startSite(t *testing.T, name string, storage *siteStorage, flags ...string) *site {
	testenv.Long(t)
	return &site{testkit.Up(t, testkit.Dir(t), append([]string{"--hosts", "1", "--meta-nodes", "1"}, flags...)...), name, storage}
}

// startFollowing returns two sites. The second has a standby of the first one's volume db, with these contents.
func startFollowing(t *testing.T, storage *siteStorage, size int, flagsOfB ...string) (a, b *site, db []byte) {
	a, b = startSite(t, "a", storage), startSite(t, "b", storage, flagsOfB...)
	db = importRandom(a.Cluster, "db", size)
	a.protect()
	b.follow(a)
	b.update()
	return a, b, db
}

func (s *site) register(of *site, flags ...string) {
	s.T.Helper()
	location := of.Beside("repo")
	if s.storage != nil {
		key := s.storage.reader
		if location = "s3://disks/" + of.name; of == s {
			key = s.storage.writer
		}
		s.T.Setenv("AWS_ACCESS_KEY_ID", key.AccessKeyID)
		s.T.Setenv("AWS_SECRET_ACCESS_KEY", key.SecretAccessKey)
		s.T.Setenv("AWS_SESSION_TOKEN", key.SessionToken)
	}
	s.OK(append([]string{"repo", "add", of.name, location, "--hosts", "all", "--passphrase-file", secretFile(s.Cluster, "the passphrase of "+of.name)}, flags...)...)
}

func (s *site) protect() {
	s.T.Helper()
	s.register(s)
	s.OK("protect", "set", "prod", "--all", "--every", "300d", "--to", s.name, "--keep-backups", "last=1")
	s.backUp()
}

func (s *site) follow(source *site) {
	s.T.Helper()
	s.register(source, "--read-only")
	s.OK("protect", "set", "dr", "--from", source.name, "--all", "--every", "300d", "--keep", "last=5")
}

func (s *site) backUp() {
	s.T.Helper()
	s.OK("protect", "run", "prod")
}

func (s *site) update() {
	s.T.Helper()
	s.OK("protect", "run", "dr")
}

func (s *site) beginUpdate() { s.OK("protect", "run", "dr", "--detach") }

// change runs commands of qemu-io on the volume db, backs it up, and returns its contents.
func (s *site) change(commands ...string) []byte {
	s.T.Helper()
	db := changeVolume(s.Cluster, "db", commands...)
	s.backUp()
	return db
}

func (s *site) restart() { s.Cluster = testkit.Up(s.T, s.Dir) }

// noise returns a command of qemu-io that writes new random data at offset 0.
func (s *site) noise(size int) string {
	data := make([]byte, size)
	_, _ = rand.Read(data) // never fails
	s.Must(os.WriteFile(s.Beside("noise"), data, 0o600))
	return fmt.Sprintf("write -s %s 0 %d", s.Beside("noise"), size)
}

func (s *site) id() string {
	return testkit.Decode[struct{ ClusterID string }](s.T, s.OK("status", "-o", "json")).ClusterID
}

// standby returns the standby of that name or ID that has data.
func (s *site) standby(name string) health.Standby {
	s.T.Helper()
	listed := s.OK("standby", "ls", "-o", "json")
	for _, x := range testkit.Decode[[]health.Standby](s.T, listed) {
		if (x.Name == name || x.ID == name) && x.State != "pending" {
			return x
		}
	}
	s.T.Fatalf("site %s has no standby %s: %s", s.name, name, listed)
	return health.Standby{}
}

func (s *site) point(name string) string {
	s.T.Helper()
	x := s.standby(name)
	if x.Point == nil {
		s.T.Fatalf("the standby has no recovery point: %+v", x)
	}
	return x.Point.Name
}

func (s *site) wantPoint(name string, want []byte) {
	s.T.Helper()
	wantContents(s.Cluster, name+"@"+s.point(name), want)
}
