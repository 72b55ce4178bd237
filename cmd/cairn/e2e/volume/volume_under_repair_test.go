package volume_test

import (
	"context"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// A maintenance session does not stop a deletion, so it must not hide the readers of the volume's snapshots.
func TestVolumeUnderRepairIsNotDeletedUnderASnapshotReader(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.OK("volume", "create", "v", "--size", "8M")
	n.WriteTo("v", 1)
	n.OK("snapshot", "create", "v@s")
	n.OK("volume", "detach", "v")
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	reader, err := nbdclient.Dial(ctx, n.OK("volume", "attach", "v@s"), nil)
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

	l, err := local.Open(n.Dir)
	if err != nil {
		t.Fatal(err)
	}
	meta := metaclient.New(metaclient.Config{Addrs: l.MetaAddrs(), Who: "test", Keys: n.WithKey(n.Dir, "identity", "host-1")})
	defer func() { _ = meta.Close() }()
	if _, err := meta.Do(ctx, &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "host-1", Session: "repair", Maintenance: true}}}); err != nil {
		t.Fatal(err)
	}
	n.Fails("use --force", "volume", "rm", "v")
}
