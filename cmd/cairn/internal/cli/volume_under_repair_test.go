package cli

import (
	"context"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	metaclient "github.com/cairnstore/cairn/meta/client"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// A maintenance session does not stop a deletion, so it must not hide the readers of the volume's snapshots.
func TestVolumeUnderRepairIsNotDeletedUnderASnapshotReader(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.ok("volume", "create", "v", "--size", "8M")
	n.writeTo("v", 1)
	n.ok("snapshot", "create", "v@s")
	n.ok("volume", "detach", "v")
	ctx, cancel := context.WithTimeout(t.Context(), commandWait)
	defer cancel()
	reader, err := nbdclient.Dial(ctx, n.ok("volume", "attach", "v@s"), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = reader.Close() }()
	read := func() error { _, err := reader.ReadAt(make([]byte, 4096), 0); return err }
	if err := read(); err != nil {
		t.Fatal(err)
	}
	go func() {
		for read() == nil { // until the reader is closed
			time.Sleep(10 * time.Millisecond)
		}
	}()

	l, err := local.Open(n.dir)
	if err != nil {
		t.Fatal(err)
	}
	meta := metaclient.New(metaclient.Config{Addrs: l.MetaAddrs(), Who: "test", Keys: n.withKey(n.dir, "identity", "host-1")})
	defer func() { _ = meta.Close() }()
	if _, err := meta.Do(ctx, &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "host-1", Session: "repair", Maintenance: true}}}); err != nil {
		t.Fatal(err)
	}
	n.fails("use --force", "volume", "rm", "v")
}
