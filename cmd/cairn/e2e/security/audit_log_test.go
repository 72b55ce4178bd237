package security_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/meta/audit"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

// auditLines returns the lines of an audit file, each as "who|from|process|client|ask|of|outcome".
func auditLines(t *testing.T, file string) (lines []string) {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for line := range bytes.Lines(b) {
		var e audit.Entry
		if json.Unmarshal(line, &e) == nil { // the last line may still be being written
			lines = append(lines, strings.Join([]string{e.Who, e.From, e.Process, e.Client, e.Ask, e.Of, e.Outcome}, "|"))
		}
	}
	return lines
}

// wantAudited waits until an audit file has a line for each pattern.
func wantAudited(t *testing.T, file string, patterns ...string) {
	t.Helper()
	for _, p := range patterns {
		testkit.Until(t, fmt.Sprintf("%s has a line like %s", file, p), func() bool {
			return slices.ContainsFunc(auditLines(t, file), regexp.MustCompile("^"+strings.ReplaceAll(p, "|", `\|`)).MatchString)
		})
	}
}

// auditedClient returns a function that calls the HTTP API from 127.0.0.7, so that the client's
// address differs from the node's.
func auditedClient(n *testkit.Cluster) func(code int, token, method, path, body string, headers ...string) {
	l, err := local.Open(n.Dir)
	if err != nil {
		n.T.Fatal(err)
	}
	c := &http.Client{Transport: &http.Transport{DialContext: (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 7)}}).DialContext}}
	n.T.Cleanup(c.CloseIdleConnections)
	return func(code int, token, method, path, body string, headers ...string) {
		n.T.Helper()
		r, err := http.NewRequestWithContext(n.T.Context(), method, "http://"+l.Meta[0].HTTP+"/api/v1"+path, strings.NewReader(body))
		n.Must(err)
		r.Header.Set("Content-Type", "application/json")
		if token != "" {
			r.Header.Set("Authorization", "Bearer "+token)
		}
		for h := range slices.Chunk(headers, 2) {
			r.Header.Set(h[0], h[1])
		}
		res, err := c.Do(r)
		n.Must(err)
		text, err := io.ReadAll(res.Body)
		if n.Must(res.Body.Close()); err != nil || res.StatusCode != code {
			n.T.Fatalf("%s %s: %s, %v: %s", method, path, res.Status, err, text)
		}
	}
}

func TestAuditLogCoversEveryEntryPoint(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	node, host := filepath.Join(n.Dir, "meta-1", audit.File), filepath.Join(n.Dir, "host-1", audit.File)
	const client, peer, process = `127\.0\.0\.7:\d+`, `127\.0\.0\.1:\d+`, `uid=\d+ pid=\d+`
	ask := auditedClient(n)
	ann, vic := n.OK("api", "token", "ann", "--role", "admin"), n.OK("api", "token", "vic", "--role", "viewer")
	ask(200, ann, "POST", "/volumes", `{"name": "db", "sizeBytes": 4194304}`)
	ask(200, ann, "POST", "/volumes/db/attach", `{"host": "host-1"}`)
	ask(403, vic, "DELETE", "/volumes/db", "")
	ask(401, "", "GET", "/volumes", "")
	ask(403, ann, "POST", "/volumes", "{}", "Sec-Fetch-Site", "cross-site")
	ask(200, "", "POST", "/login", fmt.Sprintf(`{"token": %q}`, vic))
	ask(200, vic, "POST", "/logout", "")
	wantAudited(t, node, `local/\w+||`+process+`||Do `, "user/ann|"+peer+"||"+client+"|Do create_volume|name=db.*|done",
		"user/vic|"+client+"|||HTTP DELETE|/volumes/db|403 user/vic may not", "user/vic|"+client+"|||HTTP POST|/login|done", "user/vic|"+client+"|||HTTP POST|/logout|done")
	wantAudited(t, node+".refused", "|"+client+"|||HTTP GET|/volumes|401 ", "|"+client+"|||HTTP POST|/volumes|403 cross-origin")
	if strings.Contains(fmt.Sprint(auditLines(t, node), auditLines(t, node+".refused")), vic) {
		t.Error("a token is in the log")
	}

	open := func(uri string) {
		c, err := nbdclient.Dial(t.Context(), uri, nil)
		n.Must(err)
		n.Must(c.Close())
		_, err = nbdclient.List(t.Context(), uri, nil)
		n.Must(err)
	}
	opened := fmt.Sprintf("nbd/uid-%d||uid=%[1]d pid=%d||NBD open|export=db|done", os.Getuid(), os.Getpid())
	listed := `nbd/uid-\d+||` + process + "||NBD list||done"
	open(n.OK("volume", "attach", "db", "--host", "host-1"))
	wantAudited(t, host, "user/ann|"+peer+"||"+client+"|AttachVolume|.*db.*|done", opened, listed)
	n.OK("volume", "detach", "db")

	service := n.Beside("device")
	defer n.KillCommand(n.StartCommand("device", "serve", "--service", service))
	testkit.Until(t, "the device service runs", func() bool { return testenv.Listens(filepath.Join(service, "control.sock")) })
	open(n.OK("device", "attach", "db", "--socket", "--service", service))
	wantAudited(t, filepath.Join(service, audit.File), `local/\w+||`+process+"||AttachDevice|volume=db|done", opened, listed)
	wantAudited(t, host, `\w+/[^/]+|`+peer+"|||NBD open|export=db|done")

	checkFloodKeepsAuditLines(n, node, ask)
	for _, file := range []string{node, host} {
		n.Must(os.Mkdir(file+".9", 0o700)) // a file that cannot be read
	}
	n.Kill()
	n = testkit.Up(t, n.Dir)
	testkit.Until(t, "cairn status reports both logs", func() bool {
		out := n.Cairn("status").Out
		return strings.Contains(out, "audit log of metadata node meta-1") && strings.Contains(out, "audit log of host host-1")
	})
}

// checkFloodKeepsAuditLines has a tenant repeat a request whose name JSON expands sixfold.
func checkFloodKeepsAuditLines(n *testkit.Cluster, file string, ask func(int, string, string, string, string, ...string)) {
	n.OK("tenant", "set", "acme", "--logical", "1G")
	bob := n.OK("api", "token", "bob", "--tenant", "acme")
	before, err := os.Stat(file)
	n.Must(err)
	for range 200 {
		ask(404, bob, "GET", "/volumes/"+strings.Repeat("%3C", 1024), "")
	}
	if after, err := os.Stat(file); err != nil || after.Size()-before.Size() > 32<<10 {
		n.T.Errorf("the log grew from %d to %d bytes: %v", before.Size(), after.Size(), err)
	}
	if out := n.OK("meta", "audit", file); !strings.Contains(out, "intact") {
		n.T.Error(out)
	}
}
