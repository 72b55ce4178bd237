package volume_test

import (
	"fmt"
	"os"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

// busyReader reads an NBD export continuously until it is stopped or a read fails.
type busyReader struct {
	c    *nbdclient.Client
	stop chan struct{}
	end  chan error
}

func startBusyReader(t *testing.T, uri string) *busyReader {
	t.Helper()
	c, err := nbdclient.Dial(t.Context(), uri, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.ReadAt(make([]byte, 4096), 0); err != nil {
		t.Fatal(err)
	}
	b := &busyReader{c: c, stop: make(chan struct{}), end: make(chan error, 1)}
	go func() {
		for {
			select {
			case <-b.stop:
				b.end <- nil
				return
			default:
			}
			if _, err := c.ReadAt(make([]byte, 4096), 0); err != nil {
				b.end <- err
				return
			}
		}
	}()
	return b
}

// done stops the reader and returns its error.
func (b *busyReader) done() error {
	close(b.stop)
	err := <-b.end
	_ = b.c.Close() // the connection may already be closed
	return err
}

// Commands that would take a volume from a client refuse and name that client, even if it is idle.
func TestVolumeInUseIsProtected(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "v", "--size", "256M")
	uri := n.OK("volume", "attach", "v", "--host", "host-1")
	n.OK("volume", "snapshot", "v", "--name", "s")
	me := fmt.Sprintf("(process %d)", os.Getpid())

	view := startBusyReader(t, n.OK("volume", "attach", "v@s"))
	n.Refuses(me, "volume", "snapshot", "rm", "v@s")
	n.Refuses(me, "volume", "detach", "v@s")
	n.OK("volume", "detach", "v")
	n.Refuses(me, "volume", "rm", "v")
	if err := view.done(); err != nil {
		t.Fatalf("the reader of the snapshot: %v", err)
	}
	n.OK("volume", "detach", "v@s")
	n.OK("volume", "snapshot", "rm", "v@s")

	n.OK("volume", "attach", "v", "--host", "host-1")
	user := startBusyReader(t, uri)
	for _, args := range [][]string{
		{"detach", "v"},
		{"attach", "v", "--host", "host-2", "--hand-over"},
		{"attach", "v", "--host", "host-2", "--takeover"},
		{"resize", "v", "--size", "128M"},
	} {
		n.Refuses(me, append([]string{"volume"}, args...)...)
		n.Refuses("--force", append([]string{"volume"}, args...)...)
	}
	if err := user.done(); err != nil {
		t.Fatalf("the reader of the volume: %v", err)
	}

	user = startBusyReader(t, uri)
	n.OK("volume", "resize", "v", "--size", "128M", "--force")
	n.OK("volume", "attach", "v", "--host", "host-2", "--hand-over", "--force")
	if err := <-user.end; err == nil {
		t.Fatal("the volume went, and its reader did not notice")
	}
	idle, err := nbdclient.Dial(t.Context(), n.OK("volume", "attach", "v"), nil)
	if err != nil {
		t.Fatal(err)
	}
	n.Refuses(me, "volume", "attach", "v", "--host", "host-1", "--hand-over")
	n.Must(idle.Close())
	n.OK("volume", "attach", "v", "--host", "host-1", "--hand-over")
}
