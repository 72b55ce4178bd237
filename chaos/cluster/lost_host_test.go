package cluster

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/nbd/client"
)

// The host is only frozen, so it can try to write after it has lost its volumes.
func TestLongVolumesAreDetachedFromALostHost(t *testing.T) {
	testenv.Long(t)
	c := startCluster(t)
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	commands := map[string][]string{
		"forced":  {"detach", "forced", "--force"},
		"plain":   {"detach", "plain"},
		"by-host": {"detach", "by-host", "--host", "host-1"},
		"moved":   {"attach", "moved", "--host", "host-2", "--hand-over"},
		"grown":   {"resize", "grown", "--size", "1G"},
		"single":  {"rm", "single", "--force"}, // its only replica is on the lost host
	}
	uris := map[string]string{}
	for name := range commands {
		replicas := 3
		if name == "single" {
			replicas = 1
		}
		must(c.CreateVolume(ctx, name, 64<<20, replicas))
		uri, err := c.Attach(ctx, name, "host-1")
		must(err)
		must(writeBlock(ctx, uri, 1))
		uris[name] = uri
	}
	stale, err := client.Dial(ctx, uris["forced"], nil)
	must(err)
	text, err := os.ReadFile(filepath.Join(c.Dir(), "run", "host-1.pid"))
	must(err)
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	must(err)
	must(kill(pid, syscall.SIGSTOP))
	done := make(chan error)
	for _, args := range commands {
		go func() {
			_, err := c.Cairn(ctx, append([]string{"volume"}, args...)...)
			done <- err
		}()
	}
	for range commands {
		err = errors.Join(err, <-done)
	}
	late := make(chan error, 1)
	go func() {
		_, err := stale.WriteAt(bytes.Repeat([]byte{2}, 4096), 0)
		late <- err
	}()
	for _, name := range []string{"forced", "plain", "by-host"} {
		if v, err := c.ShowVolume(ctx, name); err != nil || v.Holder == "host-1" { // another host may repair it
			t.Errorf("volume %s is attached on %q: %v", name, v.Holder, err)
		}
	}
	must(errors.Join(err, kill(pid, syscall.SIGCONT)))
	if <-late == nil {
		t.Error("the lost host acknowledges a write after the detach")
	}
	_ = stale.Close() // the host has cut it
	for _, name := range []string{"forced", "plain", "by-host", "moved"} {
		uri, err := c.Attach(ctx, name, "host-2")
		must(err)
		wantBlock(t, uri, 1)
	}
}
