package cage

import (
	"os"
	"path/filepath"
	"testing"
)

// TestLimitWritesCgroupV1AndV2 uses directories that imitate the cgroup file system.
func TestLimitWritesCgroupV1AndV2(t *testing.T) {
	for version, want := range map[string]map[string]string{
		"1": {"memory/cairn-vms/cairn-vm-7/memory.limit_in_bytes": "4096", "pids/cairn-vms/cairn-vm-7/pids.max": "9", "cpu/cairn-vms/cairn-vm-7/cpu.shares": "2048", "cpu/cairn-vms/cairn-vm-7/cpu.cfs_quota_us": "300000"},
		"2": {"cairn-vms/cgroup.subtree_control": "+memory +pids +cpu", "cgroup.subtree_control": "+memory +pids +cpu", "cairn-vms/cairn-vm-7/cpu.weight": "200", "cairn-vms/cairn-vm-7/cpu.max": "300000", "cairn-vms/cairn-vm-7/memory.max": "4096", "cairn-vms/cairn-vm-7/pids.max": "9"},
	} {
		root := t.TempDir()
		if version == "2" {
			for _, name := range []string{"cgroup.controllers", "cgroup.subtree_control"} {
				if err := os.WriteFile(filepath.Join(root, name), nil, 0o600); err != nil {
					t.Fatal(err)
				}
			}
		}
		for _, dir := range []string{"memory", "pids", "cpu"} {
			if err := os.Mkdir(filepath.Join(root, dir), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		groups, err := limit(root, 7, Limits{MemoryBytes: 4096, Tasks: 9, CPUs: 2})
		if err != nil || len(groups) == 0 {
			t.Errorf("version %s: %v, %v", version, groups, err)
		}
		for name, text := range want {
			if got, err := os.ReadFile(filepath.Join(root, name)); err != nil || string(got) != text {
				t.Errorf("version %s: %s is %q, %v; want %q", version, name, got, err, text)
			}
		}
	}
}
