package security_test

import (
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func wantLines(t *testing.T, text string, patterns ...string) {
	t.Helper()
	if missing := slices.DeleteFunc(patterns, func(p string) bool { return regexp.MustCompile(p).MatchString(text) }); len(missing) > 0 {
		t.Errorf("no lines like %q in:\n%s", missing, text)
	}
}

func TestLogsNameTheUserBehindHostsAndTasks(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "3", "--processes")
	ask, ann := auditedClient(n), n.OK("api", "token", "ann", "--role", "admin")
	if c := credentialsOf(t, n.OK, "ann")[0]; c.LastUsed != "" {
		t.Errorf("a new token counts as used: %+v", c)
	}
	n.OK("volume", "create", "db", "--size", "16M")
	n.OK("volume", "resize", "db", "--size", "32M")
	n.OK("volume", "snapshot", "db", "--name", "s")
	n.OK("volume", "clone", "db@s", "copy")
	ask(200, ann, "POST", "/volumes/copy/flatten", "{}")
	testkit.Until(t, "the task has ended", func() bool { return strings.Contains(n.OK("events"), " done: ") })
	ask(200, ann, "POST", "/volumes/copy/resize", `{"sizeBytes": 8388608}`)
	n.OK("volume", "attach", "db")
	ask(200, ann, "POST", "/volumes/db/detach", "{}")
	n.OK("volume", "rekey", "copy")
	store := testkit.Decode[clusterops.StoreDisk](t, n.OK("store", "add", n.Beside("disk"), "--host", "host-1", "--size", "1G", "--thin", "-o", "json"))
	n.OK("store", "scrub", store.ID)

	n.OK("repo", "add", "nas", n.Beside("nas"), "--hosts", "all", "--no-encrypt")
	made := n.OK("backup", "create", "db", "nas")
	n.Cairn("backup", "rm", "nas", "db@20200101-000000")
	n.OK("backup", "rm", "nas", made)
	testkit.Until(t, "the deletion is logged", func() bool { return strings.Contains(n.OK("events"), "1 backup deleted: "+made) })
	if strings.Contains(n.OK("events"), "db@2020") {
		t.Error("a refused deletion is logged")
	}

	const byAnn, byLocal = `ann \(via host-1\) +`, `@\S+ \(via host-1\) +`
	wantLines(t, n.OK("events"), "db grown from 16 MiB to 32 MiB", byAnn+"clone copy flattened", byAnn+`task \d+ done`,
		byAnn+"volume copy shrunk from 32 MiB to 8 MiB", byAnn+"volume copy attached", byAnn+"volume copy detached", byAnn+"volume db detached",
		byLocal+"volume db attached", byLocal+"volume copy: rekey started", byLocal+`store \w+ joined`, byLocal+"store .* scrub requested", byLocal+"repository nas: 1 backup deleted")
	users := n.OK("audit")
	wantLines(t, users, "user/ann +host/host-1 +Do flatten_volume", "user/ann +- +HTTP POST +/volumes/db/detach", `shrunk .*\[volume=copy .*size_bytes=8388608`,
		`(?s)Do shrink_volume +volume copy shrunk from 32 MiB to 8 MiB.*local/\S+ +host/host-1 +Do describe_store [^\n]*path=\S+/disk`)
	if strings.Contains(users, "register_host") || !strings.Contains(n.OK("audit", "--machines"), "register_host") {
		t.Errorf("the calls of machines are not hidden, or cannot be shown:\n%s", users)
	}
	ask(200, ann, "GET", "/audit/search?since=1h", "")
	ask(403, n.OK("api", "token", "vic", "--role", "viewer"), "GET", "/audit/search", "")

	all := testkit.Decode[userops.AuditResult](t, n.OK("audit", "--search", "shrunk", "-o", "json"))
	if len(all.Lines) != 1 || len(all.Searched) != 3 {
		t.Fatalf("%+v", all)
	}
	others := slices.DeleteFunc(all.Searched, func(node string) bool { return node == all.Lines[0].Node })
	n.Signal(syscall.SIGSTOP, others...)
	defer n.Signal(syscall.SIGCONT, others...)
	res := n.Cairn("audit", "--search", "SHRUNK", "-o", "json")
	wantLines(t, res.Err, others[0]+" was not searched", others[1]+" was not searched")
	found := testkit.Decode[userops.AuditResult](t, res.Out)
	if len(found.Lines) != 1 || len(found.Missing) != 2 || res.Status != 1 {
		t.Fatalf("without a quorum: %+v", found)
	}
	l := found.Lines[0]
	wantLines(t, strings.Join([]string{l.Who, l.For, l.Client, l.Of, l.With}, " "), `^host/host-1 user/ann 127\.0\.0\.7:\d+ volume=copy .*size_bytes=8388608`)
}
