package volume_test

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Each invalid command gets a one-line error and the right exit status.
func TestCommandsRefuseBadInput(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "v", "--size", "64M")
	n.OK("volume", "attach", "v", "--host", "host-1")
	for _, c := range []struct {
		args   string
		status int
		say    string
	}{
		{"volume create x --size 10X", 2, "is not a valid size"},
		{"volume create x --size 1G --replicas many", 2, "must be a non-negative integer"},
		{"volume show", 2, "takes NAME"},
		{"vm ls v", 2, "takes no argument"},
		{"volume ls -o yaml", 2, "table or json"},
		{"status --meta localhost", 2, "not host:port"},
		{"volume snapshot rm v@nope", 1, "snapshot ls v"},
		{"volume create x --size 0", 2, "invalid volume size of 0 bytes"},
		{"volume create x --size 1000", 2, "multiple of 4096"},
		{"volume create x", 2, "size"},
		{"volume create Bad_Name --size 1G", 2, "is not a valid volume name"},
		{"volume create v --size 64M", 1, "already exists"},
		{"volume create x --size 5G", 1, "can never be filled"},
		{"volume create x --size 64M --replicas 4", 1, "4 replicas need 4 failure domains"},
		{"volume create x --size 64M --replicas 9", 2, "1 to 5"},
		{"volume create x --size 64M --domain shelf", 2, "not a failure domain"},
		{"volume show nope", 1, "no volume"},
		{"volume attach nope", 1, "no volume"},
		{"volume attach v --host nowhere", 1, "no host"},
		{"volume attach v --host host-2", 1, "held by host host-1"},
		{"volume rm v", 1, "detach it first"},
		{"volume undo-shrink v", 1, "no shrink"},
		{"volume resize v --size 0", 2, "size"},
		{"volume import y /nonexistent", 1, "cannot read the image"},
		{"volume fly v", 2, "no command"},
		{"vm migrate m --cancel --to host-2", 2, "cannot be used with --to"},
		{"vm start nope", 1, "no VM"},
		{"vm create m --volume nope", 1, "no volume"},
		{"up", 1, "already up"},
		{"up --hosts 0", 2, "1 to 64"},
		{"status -o yaml", 2, "table or json"},
		{"config check /nonexistent", 1, "configuration file /nonexistent does not exist"},
	} {
		r := n.Cairn(strings.Fields(c.args)...)
		if r.Status != c.status || !strings.Contains(r.Err, c.say) || strings.Count(r.Err, "\n") > 0 {
			t.Errorf("cairn %s: status %d, %q; want status %d and one line with %q", c.args, r.Status, r.Err, c.status, c.say)
		}
	}
	if out := n.OK("volume", "ls", "-o", "json"); strings.Count(out, `"name"`) != 1 {
		t.Errorf("bad input made volumes: %s", out)
	}
}
