package cluster

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/nbd/client"
)

func writeBlock(ctx context.Context, uri string, b byte) error {
	x, err := client.Dial(ctx, uri, nil)
	if err != nil {
		return err
	}
	_, err = x.WriteAt(bytes.Repeat([]byte{b}, 4096), 0)
	return errors.Join(err, x.Close())
}

func wantBlock(t *testing.T, uri string, b byte) {
	t.Helper()
	x, err := client.Dial(t.Context(), uri, nil)
	if err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 4096)
	_, err = x.ReadAt(got, 0)
	if err := errors.Join(err, x.Close()); err != nil || !bytes.Equal(got, bytes.Repeat([]byte{b}, 4096)) {
		t.Fatalf("the block begins with %d, want %d: %v", got[0], b, err)
	}
}

// A rebooted client takes its volume back, but a clone with the identity of a running machine does
// not. The clone starts in the same directory, after the original's files have been removed.
func TestExternalClientReattachesAfterRebootButCloneDoesNot(t *testing.T) {
	c := startCluster(t)
	if err := c.CreateVolume(t.Context(), volumeName, volumeBytes, 3); err != nil {
		t.Fatal(err)
	}
	o := newExternalClient(t, c)
	crash := o.serve()
	if err := writeBlock(t.Context(), o.attach(volumeName), 1); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"devices.json", "service.lock", "control.sock", "nbd.sock"} {
		if err := os.Remove(filepath.Join(o.dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	o.serve()
	if out, err := o.command("device", "attach", volumeName, "--socket", "--service", o.dir).CombinedOutput(); err == nil || !strings.Contains(string(out), "still connected") {
		t.Fatalf("a clone attaches the volume of an idle machine: %v, %s", err, out)
	}
	crash()
	wantBlock(t, o.attach(volumeName), 1)
}
