package vm_test

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// threeVMHosts starts a cluster of three machines that can run VMs.
func threeVMHosts(t *testing.T) *testkit.Cluster {
	t.Helper()
	testkit.NeedQEMU(t)
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	m.StartAll("host", 3, "cpus = 4", `memory = "1G"`)
	return m
}
