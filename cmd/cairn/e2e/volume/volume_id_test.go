package volume_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestVolumesByID(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	id := fmt.Sprintf("id:%d", testkit.Decode[[]health.Volume](t, n.OK("volume", "create", "db", "--size", "64M", "-o", "json"))[0].ID)
	repo := n.Beside("repo")
	args := func(line string) []string {
		return strings.Fields(strings.NewReplacer("ID", id, "REPO", repo, "DIR", n.Beside("")).Replace(line))
	}

	// Send the ID directly to the host, as an older command line does.
	l, err := local.Open(n.Dir)
	if err != nil {
		t.Fatal(err)
	}
	meta := metaclient.New(metaclient.Config{Addrs: l.MetaAddrs(), Who: "test"})
	rep, err := metaclient.OnHost(t.Context(), meta, "host-1", pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: id})
	if cerr := meta.Close(); err != nil || cerr != nil {
		t.Fatal(err, cerr)
	}
	testkit.Tool(t, "qemu-io", "-f", "raw", rep.Uri, "-c", "write -P 7 0 64k", "-c", "flush")

	for _, line := range []string{"volume snapshot ID --name s", "volume stats ID", "volume map ID", "why ID", "top --chunks ID", "volume diff ID@s ID",
		"volume snapshot ls ID", "volume export ID DIR/image", "volume backup ID REPO", "volume backup show REPO db", "volume resize ID --size 128M",
		"volume clone ID@s copy", "volume rm copy --now", "volume detach ID --force", "volume rollback ID@s"} {
		n.OK(args(line)...)
	}
	for _, name := range []string{id, id + "@s"} {
		testkit.Tool(t, "qemu-io", "-r", "-f", "raw", n.OK("volume", "attach", name), "-c", "read -P 7 0 64k")
		n.OK("volume", "detach", name, "--force")
	}
	n.OK(args("vm create m --volume ID --memory 64M")...)
	n.Refuses("disk of VM m", "volume", "rm", "db")
	n.OK("vm", "rm", "m")
	n.Refuses("no volume", "volume", "rm", id+"x")
	for _, line := range []string{"protect set p --volume ID --every 1h --keep hourly=1", "protect show p db", "protect show p ID", "protect run p ID",
		"protect rm p"} {
		n.OK(args(line)...)
	}

	n.OK("volume", "rm", id)
	n.OK("volume", "create", "db", "--size", "64M")
	for _, line := range []string{"volume resize ID --size 4M", "volume attach ID", "volume backup ID REPO", "volume rm ID", "vm create m --volume ID"} {
		n.Refuses("was deleted", args(line)...)
	}
	n.OK("volume", "purge", id)
}
