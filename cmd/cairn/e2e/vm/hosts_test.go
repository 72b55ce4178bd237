package vm_test

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// threeVMHosts starts a cluster of three machines that can run VMs.
func threeVMHosts(t *testing.T) *testkit.Cluster {
	t.Helper()
	testkit.NeedQEMU(t)
	m := testkit.NewMachines(t)
	for n := 1; n <= 3; n++ {
		m.Configure("meta.toml", n)
		m.Start(fmt.Sprintf("meta-%d", n))
	}
	for n := 1; n <= 3; n++ {
		m.Configure("host.toml", n, "cpus = 4", `memory = "1G"`)
		m.Start(fmt.Sprintf("host-%d", n))
	}
	return m
}
