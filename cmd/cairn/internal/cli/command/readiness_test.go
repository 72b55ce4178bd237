package command

import (
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// A slow start releases systemd, and never overwrites the state of a daemon that already serves.
func TestStartupNotifiesSystemd(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "notify")
	systemd, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	Must(systemd.SetDeadline(time.Now().Add(time.Minute)))
	expect := func(state string) {
		t.Helper()
		b := make([]byte, 256)
		n, _, err := systemd.ReadFrom(b)
		if err != nil || !strings.HasPrefix(string(b[:n]), "READY=1\nSTATUS="+state) {
			t.Fatalf("got %q, %v; want the state %q", b[:n], err, state)
		}
	}
	t.Setenv("NOTIFY_SOCKET", socket)
	s := Starting(slog.Default())
	if os.Getenv("NOTIFY_SOCKET") != "" {
		t.Error("child processes would inherit the socket")
	}
	s.late.Reset(0)
	expect("still starting")
	s.Ready()
	expect("serving")
	s.overdue()
	s.Done("idle")
	expect("idle")
}
