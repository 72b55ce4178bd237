package drive

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestKindOfDrives(t *testing.T) {
	sysfs := t.TempDir()
	for name, queue := range map[string][2]string{"sda": {"1", "write back"}, "sdb": {"1", "write through"}, "sdc": {"0", "write back"},
		"nvme0n1": {"0", "write through"}, "vda": {"1", "write back"}, "zram0": {"0", "write through"}} {
		dir := filepath.Join(sysfs, name, "queue")
		if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(dir+"/rotational", []byte(queue[0]+"\n"), 0o644),
			os.WriteFile(dir+"/write_cache", []byte(queue[1]+"\n"), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	for names, want := range map[string]string{"sda": HDD, "sda sdb": HDD, "sdc": SSD, "nvme0n1": DirectSSD, "vda": Virtual, "zram0": Memory,
		"sda sdc": Unknown, "gone": Unknown, "": Unknown} {
		var drives []Drive
		for name := range strings.FieldsSeq(names) {
			drives = append(drives, Drive{Device: "/dev/" + name})
		}
		if got := commonKind(sysfs, drives); got != want {
			t.Errorf("%q: got %s, want %s", names, got, want)
		}
	}
	if got := KindOf("/dev/null"); got != Unknown {
		t.Errorf("a device node: %s", got)
	}
}
