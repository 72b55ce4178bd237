package upgrade_test

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestBenchClusterNamesHostsToUpgrade(t *testing.T) {
	t.Parallel()
	m := testkit.NewMachines(t)
	m.Program = testkit.ReleasedProgram(t)
	m.StartAll("meta", 3)
	m.StartAll("host", 1)
	m.Program = testkit.Binary(t)
	m.Fails("needs release 1.3.0 on every host: upgrade host-1 with", "bench", "cluster")
}
