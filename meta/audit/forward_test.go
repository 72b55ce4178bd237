package audit

import (
	"bufio"
	"errors"
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func TestForwardToSyslog(t *testing.T) {
	for network, addr := range map[string]string{"udp": "127.0.0.1:0", "unixgram": filepath.Join(t.TempDir(), "s")} {
		server, err := net.ListenPacket(network, addr)
		if err != nil {
			t.Fatal(err)
		}
		l := newTestLog(t, Settings{Forward: strings.TrimSuffix(network, "gram") + "://" + server.LocalAddr().String()})
		l.Add(Entry{Who: "user/ann"})
		b := make([]byte, 4096)
		n, _, err := server.ReadFrom(b)
		head, line, _ := strings.Cut(strings.TrimSpace(string(b[:n])), "]: ")
		if errors.Join(err, server.Close()) != nil || !strings.HasPrefix(head, "<86>") || !strings.Contains(head, forwardTag) || hash([]byte(line)) != l.End() {
			t.Errorf("%s: %q, %v", network, b[:n], err)
		}
	}
}

// Over TCP, each line ends with a newline.
func TestForwardOverTCP(t *testing.T) {
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	l := newTestLog(t, Settings{Forward: "tcp://" + server.Addr().String()})
	var want []string
	for _, of := range []string{"name=a\nb", "name=100%d"} {
		l.Add(Entry{Of: of})
		want = append(want, l.End())
	}
	c, err := server.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	in := bufio.NewScanner(c)
	for _, sum := range want {
		in.Scan()
		if head, line, _ := strings.Cut(in.Text(), "]: "); !strings.HasPrefix(head, "<86>") || hash([]byte(line)) != sum {
			t.Errorf("%q, %v", in.Text(), in.Err())
		}
	}
}

// A destination that is stuck delays no request. Reads are dropped before changes, and drops are
// counted.
func TestStuckDestinationDropsLines(t *testing.T) {
	l := newTestLog(t, Settings{})
	r, w := io.Pipe()
	dialed := make(chan struct{})
	l.forward = newForwarder("the test", func() (io.WriteCloser, error) { close(dialed); return w, nil }, l.troubles)
	l.Add(Entry{})
	<-dialed
	for i := range forwardQueue {
		l.Record(Read, Entry{Who: "tenant/acme/bob", Repeats: i})
	}
	l.Add(Entry{Of: "name=urgent"})
	l.wantTrouble("2048 lines were not sent")
	got := make(chan []byte)
	go func() {
		b, _ := io.ReadAll(r)
		got <- b
	}()
	l.close()
	if !strings.Contains(string(<-got), "name=urgent") || !l.has("", "2048 lines were not sent") {
		t.Error("the change was dropped, or the drops were not recorded")
	}
}

func TestCheckForward(t *testing.T) {
	for _, to := range []string{"", "journal", "syslog", "tcp://[::1]:514", "unix:///dev/log"} {
		if err := CheckForward(to); err != nil {
			t.Error(err)
		}
	}
	for _, to := range []string{"journald", "logs:514", "udp://logs", "tcp://:514", "tcp://a:b@logs:514", "unix://dev/log", "https://logs:443"} {
		if err := CheckForward(to); !errors.Is(err, status.Invalid) {
			t.Errorf("%s: %v", to, err)
		}
	}
}
