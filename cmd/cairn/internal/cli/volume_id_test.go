package cli

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestVolumesByID(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1", "--store-size", "1G")
	id := fmt.Sprintf("id:%d", decodeJSON[[]health.Volume](t, n.ok("volume", "create", "db", "--size", "64M", "-o", "json"))[0].ID)
	repo := filepath.Join(n.dir, "repo")
	args := func(line string) []string {
		return strings.Fields(strings.NewReplacer("ID", id, "REPO", repo, "DIR", n.dir).Replace(line))
	}

	// Send the ID directly to the host, as an older command line does.
	l, err := local.Open(n.dir)
	if err != nil {
		t.Fatal(err)
	}
	meta := metaclient.New(metaclient.Config{Addrs: l.MetaAddrs(), Who: "test"})
	rep, err := metaclient.OnHost(t.Context(), meta, "host-1", pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: id})
	if cerr := meta.Close(); err != nil || cerr != nil {
		t.Fatal(err, cerr)
	}
	tool(t, "qemu-io", "-f", "raw", rep.Uri, "-c", "write -P 7 0 64k", "-c", "flush")

	for _, line := range []string{"volume snapshot ID --name s", "volume stats ID", "volume map ID", "why ID", "top --chunks ID", "volume diff ID@s ID",
		"volume snapshot ls ID", "volume export ID DIR/image", "volume backup ID REPO", "volume backup show REPO db", "volume resize ID --size 128M",
		"volume clone ID@s copy", "volume rm copy --now", "volume detach ID --force", "volume rollback ID@s"} {
		n.ok(args(line)...)
	}
	for _, name := range []string{id, id + "@s"} {
		tool(t, "qemu-io", "-r", "-f", "raw", n.ok("volume", "attach", name), "-c", "read -P 7 0 64k")
		n.ok("volume", "detach", name, "--force")
	}
	n.ok(args("vm create m --volume ID --memory 64M")...)
	n.refuses("disk of VM m", "volume", "rm", "db")
	n.ok("vm", "rm", "m")
	n.refuses("no volume", "volume", "rm", id+"x")
	for _, line := range []string{"protect set p --volume ID --every 1h --keep hourly=1", "protect show p db", "protect show p ID", "protect run p ID",
		"protect rm p"} {
		n.ok(args(line)...)
	}

	n.ok("volume", "rm", id)
	n.ok("volume", "create", "db", "--size", "64M")
	for _, line := range []string{"volume resize ID --size 4M", "volume attach ID", "volume backup ID REPO", "volume rm ID", "vm create m --volume ID"} {
		n.refuses("was deleted", args(line)...)
	}
	n.ok("volume", "purge", id)
}
