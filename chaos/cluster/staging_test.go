package cluster

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/chunk/mount"
)

// A crash that takes a store's staging area with it is an event.
func TestLostStagingAreaIsAnEvent(t *testing.T) {
	c := startCluster(t)
	l := newLoad(t, startVolume(t, c), 22, 0)
	running := traffic.StartVerified(t.Context(), l)
	awaitOps(t, running, 100)
	if err := errors.Join(c.KillAll(), running.Stop()); err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(mount.StageDir + "/cairn-stage-*")
	removed := 0
	for _, file := range files {
		if text, _ := os.ReadFile(file); bytes.Contains(text[:min(len(text), 4096)], []byte(c.Dir()+"/")) { // the others are not this cluster's
			err, removed = errors.Join(err, os.Remove(file)), removed+1
		}
	}
	if err = errors.Join(err, c.ReleaseAll()); err != nil || removed == 0 {
		t.Fatalf("removed %d staging areas: %v", removed, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testMaxWait)
	defer cancel()
	err = c.Await(ctx, "an event for each store", func(ctx context.Context) (bool, string, error) {
		out, err := c.Cairn(ctx, "events")
		return strings.Count(out, "lost its staging area") == removed, out, err
	})
	if err != nil {
		t.Fatal(err)
	}
}
