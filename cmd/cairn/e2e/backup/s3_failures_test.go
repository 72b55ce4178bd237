package backup_test

import (
	"bytes"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/s3lab"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// startMinIO points the environment at a new server with the bucket "disks".
func startMinIO(t *testing.T) *s3lab.Server {
	t.Helper()
	program := os.Getenv("CAIRN_MINIO")
	if program == "" {
		testenv.Missing(t, "MinIO (CAIRN_MINIO)")
	}
	s, err := s3lab.StartMinIO(t.Context(), program, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	for _, v := range s.Env() {
		name, value, _ := strings.Cut(v, "=")
		t.Setenv(name, value)
	}
	return s
}

func TestLongS3Failures(t *testing.T) {
	testenv.Long(t)
	s3 := startMinIO(t)
	t.Setenv("AWS_ENDPOINT_URL_S3", s3.URL+"?addressing=path")
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1", "--hosts", "1")
	want := importRandom(n, "db", 48<<20)
	n.OK("repo", "add", "off", "s3://disks/c", "--hosts", "all", "--no-encrypt")
	if shown := n.OK("repo", "show", "off"); !strings.Contains(shown, "?addressing=path") {
		t.Errorf("the addressing is not registered:\n%s", shown)
	}
	s3.Inject(s3lab.Every(5, s3lab.Fault{Cut: true}))
	b := backUp(n, "db", "off")
	n.OK("backup", "verify", "off")
	n.OK("backup", "restore", "off", "db", "back")
	if !bytes.Equal(backupImage(n, "off", b.Name()), want) || !bytes.Equal(n.Image("back"), want) {
		t.Error("the data differs after broken transfers")
	}

	refuse := func(method, path, code string) {
		s3.Inject(func(r *http.Request) s3lab.Fault {
			if r.Method != method || !strings.Contains(r.URL.Path, path) {
				return s3lab.Fault{}
			}
			return s3lab.Fault{Status: http.StatusForbidden, Code: code}
		})
	}
	refuse(http.MethodPut, "/", "SomeOtherRefusal")
	n.OK("backup", "restore", "off", "db", "unpinned")
	refuse(http.MethodGet, "/data/", "InvalidObjectState")
	n.Fails("is archived", "backup", "restore", "off", "db", "archived")
	n.Fails("is archived", "backup", "verify", "off")
	if listed := n.OK("backup", "ls", "off"); strings.Contains(listed, "damaged") {
		t.Errorf("failed requests count as damage:\n%s", listed)
	}
}
