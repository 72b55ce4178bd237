package volume_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

// `cairn why` names the replica that stalled briefly.
func TestWhyAndStats(t *testing.T) {
	// Not parallel: it measures latency.
	n := testkit.Up(t, testkit.Dir(t), "--processes", "--meta-nodes", "1")
	n.OK("volume", "create", "v", "--size", "64M", "--replicas", "3")
	if r := n.Cairn("why", "--volume", "v"); r.Status != 1 || !strings.Contains(r.Err, "not attached") {
		t.Errorf("why of a volume nobody uses: %+v", r)
	}
	uri := n.OK("volume", "attach", "v", "--host", "host-1")
	testkit.Tool(t, "qemu-io", "-f", "raw", uri, "-c", "write 0 4M", "-c", "flush")
	done := func() uint64 {
		var st volumeops.VolumeStats
		if err := json.Unmarshal([]byte(n.OK("volume", "stats", "v", "-o", "json")), &st); err != nil {
			t.Fatal(err)
		}
		for _, o := range st.Ops {
			if o.Op == "write" {
				return o.Done
			}
		}
		return 0
	}
	var written uint64
	var ws []clusterops.SlowRequest
	found := -1
	// If this process is descheduled, the stall lasts longer, and the writes finish by excluding host-3.
	testkit.Until(t, "a write has waited for the reply of host-3", func() bool {
		n.InSync("v")
		stopLoad := keepWriting(t, uri)
		testkit.Until(t, "the load runs", func() bool { return done() >= written+500 })
		stallBriefly(n, "host-3")
		written += stopLoad()
		ws = testkit.Decode[[]clusterops.SlowRequest](t, n.OK("why", "--volume", "v", "--top", "64", "-o", "json"))
		found = slices.IndexFunc(ws, func(w clusterops.SlowRequest) bool {
			l := w.Slowest()
			return w.Op == "write" && l.Host == "host-3" && l.TimeUs > 200_000 && strings.Contains(clusterops.Verdict([]clusterops.SlowRequest{w}), " of host-3")
		})
		return found >= 0
	})
	for i := range ws {
		w := &ws[i]
		_, us := w.Stages()
		sum := us[0] + us[1] + us[2] + us[3] + us[4]
		if sum > w.TotalUs+1000 || sum+1000 < w.TotalUs {
			t.Errorf("the stages of %+v add up to %d µs", w, sum)
		}
	}
	top := max(4, found+1) // a busy machine may have delayed other requests for longer
	r := n.Cairn("why", "--volume", "v", "--top", fmt.Sprint(top))
	if r.Status != 0 || !strings.Contains(r.Out, "host-3") || !strings.Contains(r.Err, clusterops.Verdict(ws[:top])) || len(strings.Split(r.Out, "\n")) != top+1 {
		t.Errorf("why: %s\n%s", r.Out, r.Err)
	}
	t.Logf("\n%s\n%s\n%s", r.Out, r.Err, n.OK("volume", "stats", "v"))
	if got := done(); got < written {
		t.Errorf("%d of %d writes are counted", got, written)
	}
}

// stallBriefly stops a host for less than the time after which its replicas are excluded.
func stallBriefly(n *testkit.Cluster, host string) {
	n.Signal(syscall.SIGSTOP, host)
	time.Sleep(400 * time.Millisecond) // the length of the fault
	n.Signal(syscall.SIGCONT, host)
}

// keepWriting has four writes in flight until stop, which returns their total number.
func keepWriting(t *testing.T, uri string) (stop func() uint64) {
	disk, err := nbdclient.Dial(t.Context(), uri, nil)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 4)
	var written atomic.Uint64
	for i := range int64(cap(ended)) {
		go func() {
			var err error
			for block := bytes.Repeat([]byte{1}, 4096); err == nil && ctx.Err() == nil; written.Add(1) {
				_, err = disk.WriteAt(block, i*4096)
			}
			ended <- err
		}()
	}
	return func() uint64 {
		cancel()
		defer disk.Close()
		for range cap(ended) {
			if err := <-ended; err != nil {
				t.Fatal(err)
			}
		}
		return written.Load()
	}
}
