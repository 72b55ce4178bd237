// This file decides whether a running VM can migrate live to a host, and holds the settings of
// migrations that are part of the state.

package state

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// CancelledBy begins the reason of a VM whose live migration a user has cancelled.
const CancelledBy = "live migration cancelled by "

// MigrationObstacle returns why a running machine cannot migrate live to a host, as a predicate for
// "host NAME", or "" if nothing is known to prevent it. It ignores what a start also needs, such as
// capacity and bridges. Either argument is nil until its host has reported it; the target then
// decides when the migration begins.
func MigrationObstacle(m *pb.RunningVM, to *pb.HostPlatform) string {
	followsHost := m.GetCpuModel() == "host" || m.GetCpuModel() == "max"
	switch {
	case m.GetTrouble() != "":
		return "cannot receive the VM while it has a problem on its own host: " + m.Trouble
	case m == nil || to == nil:
		return ""
	case to.Problem != "":
		return "cannot run VMs: " + to.Problem
	case to.Accelerator != m.Accelerator:
		return fmt.Sprintf("uses the accelerator %s, and the VM runs with %s", to.Accelerator, m.Accelerator)
	case compareQEMU(to.QemuVersion, m.QemuVersion) < 0:
		return fmt.Sprintf("has QEMU %s, which is older than the VM's QEMU %s: upgrade it", to.QemuVersion, m.QemuVersion)
	case !slices.Contains(to.MachineTypes, m.MachineType):
		return fmt.Sprintf("has QEMU %s, which lacks the VM's machine type %s", to.QemuVersion, m.MachineType)
	case followsHost && m.Accelerator == "kvm" && to.HostCpu != m.HostCpu:
		return "offers different CPU features, and the VM uses all those of its host: both hosts need the same CPU, microcode, kernel and installed QEMU"
	}
	if why := cpuspec.Lacks(to, m.CpuModel, m.CpuFlags); why != "" {
		return why
	}
	if from, vendor := cpuspec.Vendor(m.HostCpu), cpuspec.Vendor(to.HostCpu); m.Accelerator == cpuspec.KVM && from != "" && from != vendor {
		return fmt.Sprintf("has a CPU of %s, and the VM runs on one of %s: a guest can crash after such a migration, so it needs --to and --across-vendors", vendor, from)
	}
	return ""
}

// compareQEMU orders two versions of QEMU by their first two numbers. The stable updates of one
// release share a migration format, so a VM migrates between them in both directions.
func compareQEMU(a, b string) int {
	var x, y [2]int
	_, _ = fmt.Sscanf(a, "%d.%d", &x[0], &x[1]) // a malformed version counts as the oldest
	_, _ = fmt.Sscanf(b, "%d.%d", &y[0], &y[1])
	return cmp.Or(cmp.Compare(x[0], y[0]), cmp.Compare(x[1], y[1]))
}

// MigrationCancelled reports whether a VM stays on its host because a user cancelled its migration.
func MigrationCancelled(vm *pb.VM) bool {
	return reason.MigrationCancelled(vm.GetQueue())
}

// minMigrationBandwidth refuses limits under which hardly any guest would arrive.
const minMigrationBandwidth = 1 << 20

// CheckMigrationBandwidth refuses an unusable limit, in bytes per second.
func CheckMigrationBandwidth(limit uint64) error {
	if limit > 0 && limit < minMigrationBandwidth || limit > math.MaxInt64 {
		return status.Errorf(status.Invalid, "%d bytes per second is not a valid bandwidth limit for a migration: use at least 1M, or 0 for none", limit)
	}
	return nil
}

// limitMigration gives a migration without a bandwidth limit that of the cluster.
func (a *apply) limitMigration(q *pb.VMQueue) {
	if q.GetStep() == StepMigrating && q.BandwidthBytes == 0 && FormatOf(a.kv) >= MigrationFormat {
		q.BandwidthBytes = PlacementOf(a.kv).MigrationBandwidthBytes
	}
}

// PauseObstacle is like MigrationObstacle for what a paused VM needs in addition.
func PauseObstacle(kv KV, vm *pb.VM, to string) string {
	able := func(host string) bool { return HasFeature(HostByName(kv, host), featurePausedMigration) }
	if vm.Desired != "paused" || FormatOf(kv) >= supervisionFormat && able(vm.Host) && able(to) {
		return ""
	}
	return fmt.Sprintf("cannot receive a paused VM until the upgrade is finished: run `cairn vm resume %s`", vm.Name)
}
