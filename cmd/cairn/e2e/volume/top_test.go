package volume_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

func TestTopCountsTheRequestsOfVolumesAndHosts(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "script", "stty")
	n := testkit.Shared(t)
	n.OK("volume", "create", "idle", "reading", "--size", "4M")
	n.OK("volume", "attach", "idle", "--host", "host-1")
	reader, err := nbdclient.Dial(t.Context(), n.OK("volume", "attach", "reading", "--host", "host-2"), nil)
	n.Must(err)
	defer func() { _ = reader.Close() }()
	go func() {
		for err := error(nil); err == nil; _, err = reader.ReadAt(make([]byte, 4096), 0) { // until the reader is closed
		}
	}()
	first := func(flags ...string) testkit.TopLine {
		return testkit.Decode[[]testkit.TopLine](t, n.OK(append([]string{"top", "--every", "100ms", "-o", "json"}, flags...)...))[0]
	}
	testkit.Until(t, "the reads of the volume", func() bool {
		l := first()
		return l.Volume == "reading" && l.Host == "host-2" && l.Reads > 0 && l.ReadP99Us > 0
	})
	testkit.Until(t, "the reads of the host", func() bool { l := first("--hosts"); return l.Volume == "" && l.Host == "host-2" && l.Reads > 0 })
	if l := first("--sort", "name"); l.Volume != "idle" || l.Reads > 0 {
		t.Errorf("by name, the first is %+v", l)
	}
	n.Refuses("valid orders", "top", "--sort", "size")

	screen := t.TempDir() + "/screen"
	keys := fmt.Sprintf(`printf hn; until grep -qs STATE %s; do sleep 0.1; done; printf q`, screen)
	session := fmt.Sprintf(`stty rows 20; %s top --every 100ms --dir %s`, testkit.Binary(t), n.Dir)
	if out := testkit.Tool(t, "sh", "-c", `timeout 50 sh -c "$1" | SHELL=/bin/sh timeout 50 script -qfec "$0" "$2"`, session, keys, screen); !strings.Contains(out, "sorted by name") {
		t.Errorf("after the keys h and n:\n%s", out)
	}
}

func TestTopEndsAtQAndRestoresTheTerminal(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "script", "stty")
	n := testkit.Shared(t)
	session := fmt.Sprintf(`before=$(stty -g) && %s top --dir %s && test "$before" = "$(stty -g)"`, testkit.Binary(t), n.Dir)
	testkit.Tool(t, "sh", "-c", `printf q | SHELL=/bin/sh timeout 50 script -qec "$0" /dev/null`, session)
}
