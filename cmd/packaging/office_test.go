package packaging_test

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/smtptest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/internal/linux"
)

const officeAddress = "10.0.0.254"

// office is what surrounds a cluster: a mail server, an identity provider and a browser. They run on
// the network's bridge.
type office struct {
	t       *testing.T
	mail    *smtptest.Server
	read    int // the number of mails that the test has seen
	browser *bufio.ReadWriter
}

func (n *network) office() *office {
	t := n.t
	testenv.Programs(t, "node", "openssl")
	output(t, "nsenter", "--net", "--target", n.bridge.pid, "sh", "-ec", "ip link set lo up; ip address add "+officeAddress+"/24 dev br0")
	return &office{t: t, mail: smtptest.Serve(t, n.listen(), "starttls"), browser: n.startBrowser()}
}

func (n *network) listen() (l net.Listener) {
	ns, err := os.Open("/proc/" + n.bridge.pid + "/ns/net")
	must(n.t, err)
	defer ns.Close()
	thread, err := linux.NewThread(func() error { return unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET) })
	must(n.t, err)
	n.t.Cleanup(thread.Close) // not earlier: the machines that this thread has started would end with it
	must(n.t, thread.Do(func() error {
		l, err = net.Listen("tcp", officeAddress+":587")
		return err
	}))
	return l
}

func (n *network) startBrowser() *bufio.ReadWriter {
	t := n.t
	cmd := exec.Command("nsenter", "--net", "--target", n.bridge.pid, "node", "../cairn/internal/console/web/e2e/unattended.mjs", t.ArtifactDir())
	cmd.Env = append(os.Environ(), "PROVIDER_ADDRESS="+officeAddress, "NODE_TLS_REJECT_UNAUTHORIZED=0") // the console's certificate is self-signed
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = t.Output(), t.Output(), &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	steps, err := cmd.StdinPipe()
	must(t, err)
	results, w, err := os.Pipe()
	must(t, err)
	defer w.Close()
	cmd.ExtraFiles = []*os.File{w}
	must(t, cmd.Start())
	t.Cleanup(func() { _, _, _ = steps.Close(), cmd.Wait(), results.Close() }) // step reports a failure
	return bufio.NewReadWriter(bufio.NewReader(results), bufio.NewWriter(steps))
}

// step runs a step of unattended.mjs, and returns its result.
func (o *office) step(words ...string) string {
	o.t.Helper()
	fmt.Fprintln(o.browser, strings.Join(words, " "))
	must(o.t, o.browser.Flush())
	result, err := o.browser.ReadString('\n')
	if err != nil {
		o.t.Fatalf("the step %q has failed: %v", words, err)
	}
	return strings.TrimSpace(result)
}

// nextMail requires that the next mail contains all texts, and logs its delay after its cause.
func (o *office) nextMail(cause time.Time, texts ...string) {
	o.t.Helper()
	must(o.t, machines.Wait{Every: 100 * time.Millisecond, Timeout: limit}.Until(o.t.Context(), "mail", func() error {
		if len(o.mail.Mails()) == o.read {
			return fmt.Errorf("none with %q", texts)
		}
		return nil
	}))
	m := o.mail.Mails()[o.read]
	o.read++
	o.t.Logf("mail after %v: %s\n%s", time.Since(cause).Round(time.Second), m.Subject, m.Body)
	for _, text := range texts {
		if !strings.Contains(m.Subject+m.Body, text) {
			o.t.Errorf("this mail lacks %q", text)
		}
	}
}
