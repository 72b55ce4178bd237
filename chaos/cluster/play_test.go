package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

func writeSevens(ctx context.Context, uri string) error {
	return exec.CommandContext(ctx, "qemu-io", "-f", "raw", uri, "-c", "write -P 7 0 1M", "-c", "flush").Run()
}

// Play runs a function of yours under faults, with cairn's own checks beside it.
func ExamplePlay() {
	err := cluster.Play(context.Background(), cluster.Scenario{Text: "then cut host-2 3s", Load: writeSevens})
	if err != nil {
		log.Fatal(err)
	}
}

// A power cut ends the load, and the check that follows decides the verdict.
func TestPlayCallsTheHooks(t *testing.T) {
	testenv.Root(t)
	testenv.Programs(t, "qemu-io", "nft")
	t.Parallel()
	var runs atomic.Int32
	var ended atomic.Bool
	err := cluster.Play(t.Context(), cluster.Scenario{Bin: testenv.Binary(t), Text: "hosts 1\nmetas 1\nload blocks 500\nthen unplug all\nround\nthen kill host",
		Load: func(ctx context.Context, uri string) error {
			if runs.Add(1) == 1 {
				return writeSevens(ctx, uri)
			}
			<-ctx.Done()
			ended.Store(true)
			return ctx.Err()
		},
		Verify: func(ctx context.Context, uri string) error {
			err := exec.CommandContext(ctx, "qemu-io", "-f", "raw", uri, "-c", "read -P 7 0 1M").Run()
			return fmt.Errorf("intact: %v, ended: %v", err == nil, ended.Load())
		}})
	if err == nil || !strings.Contains(err.Error(), "intact: true, ended: true") {
		t.Error(err)
	}
}

// The test runs itself again, because Isolate does so with the whole program.
func TestInjectCutsAHostOff(t *testing.T) {
	testenv.Root(t)
	testenv.Programs(t, "qemu-io", "nft")
	t.Parallel()
	script, err := fault.Parse("at 0s cut host-2 10m")
	if err != nil {
		t.Fatal(err)
	}
	cfg, ctx := cluster.Config{Bin: testenv.Binary(t), Metas: 1, Faults: script}, t.Context()
	if os.Getenv("ISOLATE") == "" {
		if _, err := cluster.Start(ctx, cfg); !errors.Is(err, status.Unsupported) {
			t.Errorf("without Isolate: %v", err)
		}
		again := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+t.Name()+"$")
		again.Env = append(os.Environ(), "ISOLATE=1", "CAIRN_BIN="+cfg.Bin)
		if out, err := again.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(cluster.Isolate(ctx))
	for range 2 { // one cluster after another
		c, err := cluster.Start(ctx, cfg)
		must(err)
		must(c.CreateVolume(ctx, "v", 128<<20, 3))
		uri, err := c.Attach(ctx, "v", "host-1")
		must(err)
		cutting, heal := context.WithCancel(ctx)
		cut, healed := make(chan fault.Done, 1), make(chan error, 1)
		go func() { healed <- c.Inject(cutting, func(d fault.Done) { cut <- d }) }()
		<-cut
		must(writeSevens(ctx, uri))
		if inSync, saw, err := c.InSync(ctx, "v"); inSync || err != nil {
			t.Errorf("during the cut: %s, %v", saw, err)
		}
		heal()
		must(errors.Join(<-healed, c.WaitInSync(ctx, "v")))
		if _, err := c.Break(ctx, fault.Action{Do: fault.SystemFull}, "host-1"); !errors.Is(err, status.Unsupported) {
			t.Errorf("a fault that it was not started for: %v", err)
		}
		must(c.Close())
	}
}
