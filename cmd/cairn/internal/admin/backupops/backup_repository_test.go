package backupops

import (
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

// A location that is not a local directory is never created as one.
func TestRepositoryLocations(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, v := range []string{"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"} {
		t.Setenv(v, "x")
	}
	t.Setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
	for repo, says := range map[string]string{"https://s3.example/disks": "AWS_ENDPOINT_URL", "host:/srv/backup": "mount it and", "me@host:backup": "mount it and"} {
		if _, err := openBucket(repo, true); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", repo, err)
		}
	}
	if err := os.Mkdir("a:b", 0o700); err != nil { // an existing directory may have such a name
		t.Fatal(err)
	}
	here := t.TempDir()
	for repo, want := range map[string]string{"S3://disks/x": "s3://disks/x", "file://" + here: here, "./a:b": "./a:b", "a:b": "a:b"} {
		if b, err := openBucket(repo, true); err != nil || b.String() != want {
			t.Errorf("%s is %v, %v", repo, b, err)
		}
	}
}

func TestAnEmptyRepositoryIsRefused(t *testing.T) {
	for _, create := range []bool{false, true} {
		if _, err := openBucket("", create); status.Of(err) != status.Invalid || !strings.Contains(err.Error(), "is empty") {
			t.Errorf("create %v: %v", create, err)
		}
	}
}
