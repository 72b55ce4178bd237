// This file tests `cairn volume recover` after every store has been damaged.

package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/nbd/client"
)

// batchWith returns the offset of the batch that contains a block of data, found by the preceding
// magic.
func batchWith(t *testing.T, f *os.File, data []byte) (at int64) {
	t.Helper()
	const seekData = 3 // lseek's SEEK_DATA
	b := make([]byte, check.BlockBytes)
	for off := int64(0); ; off += check.BlockBytes {
		next, err := f.Seek(off, seekData)
		if err != nil {
			t.Fatalf("%s has no block that begins with %q: %v", f.Name(), data[:16], err)
		}
		off = next &^ (check.BlockBytes - 1)
		if _, err := f.ReadAt(b, off); err != nil {
			t.Fatal(err)
		}
		if string(b[:4]) == "CBAT" {
			at = off
		} else if bytes.Equal(b, data) {
			return at
		}
	}
}

// flipBit flips one bit in the header of the batch that contains a block of data, which loses all
// its records.
func flipBit(t *testing.T, file string, data []byte) {
	t.Helper()
	f, err := os.OpenFile(file, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	var b [1]byte
	place := batchWith(t, f, data) + 70
	_, err = f.ReadAt(b[:], place)
	b[0] ^= 4
	if _, werr := f.WriteAt(b[:], place); errors.Join(err, werr, f.Close()) != nil {
		t.Fatal(err, werr)
	}
}

// onlyBlock returns the content that is written, exactly once, to block n of a volume.
func onlyBlock(volume string, n int) []byte {
	return fmt.Appendf(nil, "%-*s", check.BlockBytes, fmt.Sprint(volume, " ", n))
}

// withOnlyBlocks calls f for each of a volume's first three blocks.
func withOnlyBlocks(t *testing.T, uri string, f func(x *client.Client, n int) error) {
	t.Helper()
	x, err := client.Dial(t.Context(), uri, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f(x, 0), f(x, 1), f(x, 2), x.Close()); err != nil {
		t.Fatal(err)
	}
}

// writeOnlyBlocks writes each block in its own batch.
func writeOnlyBlocks(t *testing.T, uri, volume string) {
	withOnlyBlocks(t, uri, func(x *client.Client, n int) error {
		_, err := x.WriteAt(onlyBlock(volume, n), int64(n)*check.BlockBytes)
		return errors.Join(err, x.Flush())
	})
}

func haveOnlyBlocks(t *testing.T, uri, volume string) {
	withOnlyBlocks(t, uri, func(x *client.Client, n int) error {
		got := make([]byte, check.BlockBytes)
		_, err := x.ReadAt(got, int64(n)*check.BlockBytes)
		if !bytes.Equal(got, onlyBlock(volume, n)) {
			t.Errorf("block %d of volume %s begins with %q", n, volume, got[:16])
		}
		return err
	})
}

// recoveryReport is the output of `cairn volume recover -o json`.
type recoveryReport struct {
	Token, Loss string
	Unlike      uint64 `json:"unlikeBlocks"`
	Uncertain   []struct{ Offset, Length uint64 }
}

// One bit is flipped in each store's log while the cluster is down, so no replica can be trusted
// alone. The volumes must not serve possibly stale data, and status must name the recovery command.
// Recovery restores all data, because the replicas lost different writes.
func TestLongRecoverAfterBitFlipInEveryStore(t *testing.T) {
	testenv.Long(t)
	c := startCluster(t)
	loads := map[string]*check.Load{}
	ok := func(args ...string) string {
		t.Helper()
		out, err := c.Cairn(t.Context(), args...)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	refused := func(says string, args ...string) {
		t.Helper()
		if out, err := c.Cairn(t.Context(), args...); err == nil || !strings.Contains(err.Error(), says) {
			t.Fatalf("`cairn %s`: %v, %s: want a refusal that says %q", strings.Join(args, " "), err, out, says)
		}
	}
	volumes := []string{volumeName, "other"}
	for i, v := range volumes {
		if err := c.CreateVolume(t.Context(), v, volumeBytes, 3); err != nil {
			t.Fatal(err)
		}
		uri, err := c.Attach(t.Context(), v, gateway)
		if err != nil {
			t.Fatal(err)
		}
		writeOnlyBlocks(t, uri, v)
		loads[v] = check.NewLoad(check.Config{Dial: check.NBD(uri, nil), Seed: uint64(61 + i), Base: areaBase, Blocks: 8 * areaBlocks, Ops: 1500, Log: t.Logf})
		if err := loads[v].Run(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := c.Detach(t.Context(), v); err != nil {
			t.Fatal(err)
		}
	}
	refused("needs no recovery", "volume", "recover", volumeName)
	if err := c.Down(); err != nil {
		t.Fatal(err)
	}
	for i, host := range c.Names("host") {
		flipBit(t, filepath.Join(c.Dir(), host, "store-1"), onlyBlock(volumes[i%2], i))
	}
	if err := c.Up(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, v := range volumes {
		if s := ok("status"); !strings.Contains(s, "volume "+v+" has no in-sync replica") || !strings.Contains(s, "cairn volume recover "+v) {
			t.Fatalf("status does not name the way out for volume %s:\n%s", v, s)
		}
		refused("cairn volume recover "+v, "volume", "attach", v, "--host", gateway)
		refused("cairn volume recover "+v, "volume", "trust", v)
		refused("the replicas have changed since report 0123456789abcdef", "volume", "recover", v, "--accept", "0123456789abcdef")
		var report recoveryReport
		if err := c.Query(t.Context(), &report, "volume", "recover", v); err != nil {
			t.Fatal(err)
		}
		if report.Unlike == 0 || len(report.Uncertain) == 0 || report.Loss == "" {
			t.Errorf("the report of volume %s says nothing of what is uncertain: %+v", v, report)
		}
		ok("volume", "recover", v, "--accept", report.Token)
		uri, err := c.Attach(t.Context(), v, gateway)
		if err != nil {
			t.Fatal(err)
		}
		haveOnlyBlocks(t, uri, v)
		loads[v].SetDial(check.NBD(uri, nil))
		readAll(t, loads[v])
		linearizable(t, loads[v])
		if e := ok("events"); !strings.Contains(e, "based on report "+report.Token) {
			t.Errorf("no event keeps what was accepted of volume %s:\n%s", v, e)
		}
		ok("volume", "trust", v)
		if s := ok("status"); strings.Contains(s, "volume "+v+" was recovered") {
			t.Errorf("status still warns of volume %s after trust:\n%s", v, s)
		}
	}
}
