package netlab

import (
	"context"
	"net"
	"testing"
)

// A script that waits for the announcement can use the lab at once.
func TestALabAcceptsConnectionsWhenItIsReady(t *testing.T) {
	ctx, stop := context.WithTimeout(t.Context(), patience)
	defer stop()
	dir, announced := t.TempDir(), false
	l := &Lab{cfg: Config{Dir: dir, Ready: func() {
		conn, err := net.Dial("unix", socket(dir))
		must(t, err)
		must(t, conn.Close())
		announced = true
		stop()
	}}}
	must(t, l.Serve(ctx, nil))
	if !announced {
		t.Error("the lab was not announced")
	}
}
