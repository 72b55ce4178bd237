package backup_test

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestBadRestoreOrImportIsRefusedWithoutATask(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.OK("volume", "create", "os", "--size", "16M")
	n.OK("vm", "create", "web", "--volume", "os", "--memory", "64M")
	n.OK("repo", "add", "nas", n.Beside("repo"), "--hosts", "all", "--no-encrypt")
	n.OK("vm", "backup", "web", "nas")
	for line, says := range map[string]string{
		"backup restore nas os os":                   "volume os already exists",
		"backup restore nas os new --replicas 6":     "1 to 5",
		"backup restore nas os new --replicas 2":     "2 replicas need",
		"backup restore nas os new --tenant a/b":     "tenant",
		"backup restore nas os new --encrypt=lost":   "lost",
		"vm restore nas web":                         "VM web already exists",
		"vm restore nas web new --replicas 2":        "2 replicas need",
		"vm restore nas web new --without data":      "data",
		"vm restore nas web new --hostname a/b":      "a/b",
		"vm restore nas web new --nic network=other": "other",
	} {
		if r := n.Cairn(append(strings.Fields(line), "--detach")...); r.Status == testkit.ExitOK || !strings.Contains(r.Err, says) {
			t.Errorf("cairn %s: %+v, want %q", line, r, says)
		}
	}
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	n.Refuses("volume os already exists", "volume", "import", "os", web.URL+"/disk.img", "--detach")
	tasks := testkit.Decode[[]admin.TaskView](t, n.OK("task", "ls", "-o", "json"))
	if slices.ContainsFunc(tasks, func(x admin.TaskView) bool { return strings.Contains(x.Kind, "restore") }) {
		t.Errorf("a refused restore has a task:\n%s", n.OK("task", "ls"))
	}
}

func TestAnEmptyBackupIDAndStandardOutputAreRefused(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "db", "--size", "16M")
	n.OK("repo", "add", "nas", n.Beside("repo"), "--hosts", "all", "--no-encrypt")
	for _, repo := range []string{"nas", n.Beside("plain")} {
		n.OK("backup", "create", "db", repo)
		n.Refuses("not a valid backup name", "backup", "restore", repo, "db@", "new")
		n.Refuses("not a valid backup name", "backup", "export", repo, "db@", n.Beside("db.raw"))
		n.Refuses("not a valid backup name", "backup", "verify", repo, "db@")
		n.Refuses("standard output", "backup", "export", repo, "db", "-")
	}
}
