package bench

import (
	"bytes"
	"encoding/json"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/vmhook/machine"
)

func TestLongVhostBenchmark(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, machine.QEMU, "qemu-storage-daemon")
	var out bytes.Buffer
	if err := RunVhost(t.Context(), Config{Bin: testenv.Binary(t), Out: &out, JSON: true, Rounds: 1, Each: 300 * time.Millisecond, SizeBytes: 32 << 20}, ""); err != nil {
		t.Fatal(err)
	}
	var r VhostResult
	if err := json.Unmarshal(out.Bytes(), &r); err != nil || len(r.Jobs) != len(vhostJobs) {
		t.Fatalf("%v: %s", err, &out)
	}
	for _, j := range r.Jobs {
		if j.VhostUser.IOPerS <= 0 || j.NBD.IOPerS <= 0 || j.VhostUser.ServerCPUUs <= 0 || j.Ratio <= 0 {
			t.Errorf("%+v", j)
		}
	}
	t.Log(r.table())
}
