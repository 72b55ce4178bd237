package advice_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/smtptest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/proto/pb"
)

func fileWith(c *testkit.Cluster, name, text string) string {
	c.Must(os.WriteFile(c.Beside(name), []byte(text+"\r\n"), 0o600))
	return c.Beside(name)
}

// inbox receives the mail of the target ops.
type inbox struct {
	*smtptest.Server
	c    *testkit.Cluster
	read int
}

func addInbox(c *testkit.Cluster) *inbox {
	s := smtptest.Start(c.T, "starttls")
	c.OK("notify", "add", "ops", "--smtp", s.Addr, "--from", "cairn@example.com", "--to", "ops@example.com", "--user", "cairn",
		"--password-file", fileWith(c, "password", smtptest.Password), "--ca-file", fileWith(c, "ca", s.CA))
	return &inbox{Server: s, c: c}
}

// next requires that the next mail contains all texts.
func (in *inbox) next(texts ...string) {
	t, began := in.c.T, time.Now()
	t.Helper()
	testkit.UntilFinding(t, fmt.Sprintf("mail with %q", texts), func() bool { return len(in.Mails()) > in.read })
	m := in.Mails()[in.read]
	in.read++
	t.Logf("after %v: %s\n%s", time.Since(began).Round(time.Second), m.Subject, m.Body)
	for _, text := range texts {
		if !strings.Contains(m.Subject+m.Body, text) {
			t.Fatalf("this mail lacks %q", text)
		}
	}
}

const allClear = "All reported problems are resolved"

func TestLongFailedDiskIsOneMail(t *testing.T) {
	long(t)
	c := start(t, 3, 2)
	inject := startSickHost(c, 3)
	var uri string
	for i := range 50 {
		uri = createVolume(c, fmt.Sprint("v", i), 3)
	}
	in := addInbox(c)
	inject("sync fails EIO")
	wantService(c, uri)
	in.next("warning: store", "on host host-3", "cairn store replace", "1 open problem")

	leader := c.Leader()
	c.Stop(leader, syscall.SIGTERM)
	in.next("critical: metadata node " + leader)
	if m := in.Mails()[1]; strings.Contains(m.Body, "cairn store replace") {
		t.Fatal("the new leader has repeated the first mail")
	}
	c.Start(leader)
	in.next("resolved: metadata node "+leader, "1 open problem")

	inject("")
	c.AwaitFinding("store-failed").Run("store replace", c.Beside("new"))
	c.AwaitRecovery()
	in.next("resolved: store", allClear)
}

func TestLongLostQuorumIsMailed(t *testing.T) {
	long(t)
	c := start(t, 3, 1)
	requireAuthentication(c)
	in, nodes := addInbox(c), []string{"meta-1", "meta-2", "meta-3"}
	c.OK("notify", "test", "ops", "--all-nodes")
	for range nodes {
		in.next("test message")
	}
	survivor := "meta-3"
	if c.Leader() == survivor {
		survivor = "meta-2"
	}
	for _, name := range nodes {
		c.Stop(name, syscall.SIGKILL)
	}
	c.Start(survivor)
	in.next("critical: the metadata service is unreachable", "--without-quorum", "node "+survivor)
	c.Stop(survivor, syscall.SIGTERM)
	c.StartAll("meta", 3)
	in.next("resolved: the metadata service is unreachable", allClear)
}

func TestLongNotificationFails(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	posts := make(chan string, 100)
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body) // the test checks the contents
		posts <- string(b)
	}))
	defer hook.Close()
	c.OK("notify", "add", "hook", "--url-file", fileWith(c, "url", hook.URL+"/s3cret"))
	in := addInbox(c)
	in.Busy.Store(true)
	c.Fails("too busy", "notify", "test", "ops")
	c.Refuses("give the password again", "notify", "set", "ops", "--smtp", hook.Listener.Addr().String())
	c.Stop("host-1", syscall.SIGKILL)
	advice := c.AwaitFinding("notify-failed")
	testkit.WantText(t, c.Cairn("notify", "ls"), "failing", "too busy")
	testkit.UntilFinding(t, "the other target is told", func() bool { return len(posts) > 0 && strings.Contains(<-posts, `"code":"notify-failed"`) })
	in.Busy.Store(false)
	advice.Run("notify test")
	c.AwaitRecovery("host-down")
	if all := fmt.Sprint(in.Mails()); len(in.Mails()) != 2 || !strings.Contains(all, "host host-1 is down") || !strings.Contains(all, "Deliveries have failed since") {
		t.Fatal(all)
	}

	c.Stop("meta-1", syscall.SIGTERM)
	c.Must(os.Remove(filepath.Join(c.Dir, "identity", "meta-1", "notifications.json")))
	c.Start("meta-1")
	c.Start("host-1")
	c.AwaitFinding("notify-key-missing", "give the password, URL or token again")
	if r := c.Cairn("notify", "set", "ops", "--password-file", fileWith(c, "padded", smtptest.Password+" ")); !strings.Contains(r.Out+r.Err, "with a blank") {
		t.Errorf("no warning: %+v", r)
	}
	c.OK("notify", "set", "ops", "--password-file", c.Beside("password"))
	c.OK("notify", "set", "hook", "--url-file", c.Beside("url"))
	c.AwaitRecovery()
	c.OK("notify", "test", "ops")
	c.OK("notify", "set", "ops", "--to", "ops@example.com,"+smtptest.Unknown)
	c.Fails("except for <"+smtptest.Unknown, "notify", "test", "ops")

	c.OK("support", c.Beside("bundle.tar.gz"))
	shown := c.OK("notify", "ls", "-o", "json") + c.OK("events") + testkit.Tool(t, "tar", "-xOf", c.Beside("bundle.tar.gz"))
	c.Stop("meta-1", syscall.SIGTERM)
	for _, secret := range []string{"s3cret", smtptest.Password} {
		r := testkit.Run(t, "grep", "-rlF", secret, filepath.Join(c.Dir, "meta-1"), filepath.Join(c.Dir, "log"), filepath.Join(c.Dir, "identity"))
		if r.Status != 1 || strings.Contains(shown, secret) {
			t.Errorf("%q is shown or stored: %s%s", secret, r.Out, r.Err)
		}
	}
}

func TestLongNotifyCommandsAreRepeatable(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	url := "http://" + smtptest.Start(t, "none").Addr // never called, because the target is paused
	twice := func(args ...string) {
		for _, want := range []bool{true, false} {
			if got := testkit.Decode[map[string]any](t, c.OK(append(args, "-o", "json")...)); got["changed"] != want {
				t.Errorf("%v: got %v, want changed to be %v", args, got, want)
			}
		}
	}
	add := []string{"notify", "add", "hook", "--paused", "--if-not-exists", "--url-file", fileWith(c, "a", url+"/a")}
	twice(add...)
	c.Fails("severity is warning, not critical", append(add, "--severity", "critical")...)
	twice("notify", "set", "hook", "--url-file", fileWith(c, "b", url+"/b"))
	c.Fails("URL differs", add...)
	twice("notify", "rm", "hook", "--if-exists")
}

func TestLongCredentialAndCertificateExpire(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	requireAuthentication(c)
	old := &pb.Identity{Name: "user/ann", Role: "operator", Key: bytes.Repeat([]byte{1}, 32), UntilUnixNs: time.Now().Add(time.Hour).UnixNano()}
	c.Must(c.Session().Do(t.Context(), &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{Add: []*pb.Identity{old}}}}))
	advice := c.AwaitFinding("credential-expiring")
	advice.Run("user add")
	advice.Run("api token")
	advice.Run("user revoke")
	c.AwaitRecovery()

	issue := func(validFor time.Duration) string {
		cert, key := smtptest.Certificate(t, validFor)
		return fileWith(c, "https.pem", string(key)+string(cert))
	}
	file := issue(time.Hour)
	edit(c, "meta-1", func(cfg machines.Config) { cfg["http_key"] = file })
	restartWith(c, "meta-1", "http_cert", file)
	c.AwaitFinding("certificate-expiring", "needs no restart")
	issue(90 * 24 * time.Hour)
	c.AwaitRecovery()
}
