package drive

import (
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestCounters(t *testing.T) {
	dir := t.TempDir()
	if c := Device(dir).Counters(); c != nil {
		t.Errorf("a device without counters has %v", c)
	}
	if err := os.WriteFile(filepath.Join(dir, "stat"), []byte("      10        1       16        3       20        2       64        5        0      100      200\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	want := &pb.DeviceCounters{ReadOps: 10, ReadBytes: 8192, ReadUs: 3000, WriteOps: 20, WriteBytes: 32768, WriteUs: 5000}
	if c := Device(dir).Counters(); !proto.Equal(c, want) {
		t.Errorf("%v, want %v", c, want)
	}
}
