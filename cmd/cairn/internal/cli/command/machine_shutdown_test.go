package command

import (
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"testing"
	"time"
)

type slowDaemon struct{ bounded bool }

func (*slowDaemon) ShutdownLimit() time.Duration { return 5 * time.Minute }

func (d *slowDaemon) BeforeShutdown(ctx context.Context, progress func(string)) {
	_, d.bounded = ctx.Deadline()
	progress("shutting down 1 guest")
}

// systemd learns how long a shutdown may take before it begins, and then how it goes.
func TestShutdownExtendsTimeout(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "notify")
	systemd, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	Must(systemd.SetDeadline(time.Now().Add(time.Minute)))
	var d slowDaemon
	if (&Startup{socket: socket, log: slog.New(slog.DiscardHandler)}).beforeShutdown(&d); !d.bounded {
		t.Error("the daemon has no deadline")
	}
	for _, want := range []string{"EXTEND_TIMEOUT_USEC=360000000", "STATUS=shutting down 1 guest"} {
		b := make([]byte, 256)
		if n, _, err := systemd.ReadFrom(b); err != nil || string(b[:n]) != want {
			t.Fatalf("got %q, %v; want %q", b[:n], err, want)
		}
	}
}
