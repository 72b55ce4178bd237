package volume_test

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// stalledImport is an import from a pipe that has received the first half of its image.
type stalledImport struct {
	cmd  *exec.Cmd
	pipe io.WriteCloser
	half []byte
	id   uint64 // of its partial volume
}

// startImport starts an import of x, and waits until it is filling a volume with an id above after.
func startImport(t *testing.T, n *testkit.Cluster, fill byte, after uint64) *stalledImport {
	t.Helper()
	s := &stalledImport{half: bytes.Repeat([]byte{fill}, 2<<20)}
	s.cmd = exec.CommandContext(t.Context(), testkit.Binary(t), "volume", "import", "x", "-", "--format", "raw", "--size", "4M", "--dir", n.Dir)
	var err error
	if s.pipe, err = s.cmd.StdinPipe(); err == nil {
		err = s.cmd.Start()
	}
	if err == nil {
		_, err = s.pipe.Write(s.half)
	}
	if err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the import writes to x.part", func() bool {
		var v health.Volume
		_ = json.Unmarshal([]byte(n.Cairn("volume", "show", "x.part", "-o", "json").Out), &v) // it may not exist yet
		s.id = v.ID
		return v.ID > after && v.Allocated > 0
	})
	return s
}

func (s *stalledImport) finish() error {
	_, _ = s.pipe.Write(s.half) // the exit status tells whether it was still reading
	_ = s.pipe.Close()
	return s.cmd.Wait()
}

func TestImportDoesNotWriteIntoItsReplacement(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	first := startImport(t, n, 'a', 0)
	n.OK("volume", "detach", "x.part", "--force")
	second := startImport(t, n, 'b', first.id)
	if err := first.finish(); err == nil {
		t.Error("the replaced import succeeded")
	}
	if err := second.finish(); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "x")
	n.OK("volume", "export", "x", file)
	if got, err := os.ReadFile(file); err != nil || !bytes.Equal(got, bytes.Repeat(second.half, 2)) {
		t.Errorf("the volume has %d bytes of the replaced import: %v", bytes.Count(got, []byte("a")), err)
	}
}

func TestImportKeepsPartialVolumeWithSnapshot(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "x.part", "--size", "4M", "--tag", "part-of=x")
	n.OK("snapshot", "create", "x.part@keep")
	file := filepath.Join(t.TempDir(), "image")
	if err := os.WriteFile(file, make([]byte, 4<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	n.Refuses("because it has snapshots; to discard it", "volume", "import", "x", file, "--format", "raw")
	if r := n.Cairn("snapshot", "rm", "x.part@keep", "--wait"); r.Status != testkit.ExitOK || r.Out != "" || !strings.Contains(r.Err, "waiting until the space") {
		t.Errorf("snapshot rm --wait does not say what it waits for: %+v", r)
	}
	n.Refuses("that was interrupted; to discard it", "volume", "import", "x", file, "--format", "raw")
}
