package drive

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// machine returns the root of a machine with some devices, such as sda and sda/sda1, and more files.
func machine(t *testing.T, devices []string, more map[string]string) string {
	files := map[string]string{"proc/self/mountinfo": ""}
	for _, dir := range devices {
		name := filepath.Base(dir)
		files["sys/class/block/"+name], files["sys/"+dir+"/size"], files["dev/"+name] = "->sys/"+dir, "8192\n", ""
		if name != dir {
			files["sys/"+dir+"/partition"] = "1\n"
		}
	}
	maps.Copy(files, more)
	return tree(t, files)
}

func TestListSaysWhatEachDeviceHolds(t *testing.T) {
	want := map[string]string{
		"sda": "mounted sda2 at /my data", "sda1": "free", "sda2": "mounted at /my data",
		"sdb": "free", "sdc": "store", "sdc1": "in-use part of sdc", "sdd": "partitioned", "sdd1": "signature xfs", "sde": "signature unknown format",
		"sdf": "in-use part of md0", "sdg": "mounted at /btrfs", "sdh": "mounted as swap", "sdi": "unusable read-only", "sdj": "unusable I/O error",
		"sdk": "in-use see its partition sdk1", "sdk1": "store", "sdk2": "free",
		"sdl": "in-use part of loop0", "sdm": "signature linux_raid_member", "sdm1": "in-use part of sdm",
	}
	l := NewLister(func(path string) (Content, error) {
		switch name := filepath.Base(path); name {
		case "sda1", "sdb", "sdc1", "sdk2", "sdl", "sdm", "sdm1":
			return Content{Blank: true}, nil
		case "sdc", "sdk1":
			return Content{Store: []byte{1}}, nil
		case "sdj":
			return Content{}, errors.New("I/O error")
		case "sda2", "sdf", "nbd0", "dm-0":
			t.Errorf("%s was opened", name)
		}
		return Content{}, nil
	})
	l.root = machine(t, strings.Fields("sda sda/sda1 sda/sda2 sdb sdc sdc/sdc1 sdd sdd/sdd1 sde sdf sdg sdh sdi sdj sdk sdk/sdk1 sdk/sdk2 sdl sdm sdm/sdm1 loop0 zram0 nbd0 dm-0 nvme0c0n1"), map[string]string{
		"proc/self/mountinfo": "1 0 8:2 / /my\\040data rw shared:1 - ext4 /dev/root rw\n2 1 0:33 / /btrfs rw - btrfs /dev/sdg rw\n",
		"proc/swaps":          "Filename Type\n/dev/sdh   partition\n",
		"sys/sda/sda2/dev":    "8:2\n", "sys/sdd/sdd1/dev": "8:49\n", "run/udev/data/b8:49": "S:x\nE:ID_FS_TYPE=xfs\n",
		"sys/sdb/device/model": "Big\n", "sys/sdb/device/serial": "S1\n", "dev/disk/by-id/ata-Big_S1": "->dev/sdb", "dev/disk/by-id/wwn-1": "->dev/sdb",
		"sys/loop0/loop/backing_file": "/dev/sdl\n", "sys/sdm/dev": "8:192\n", "run/udev/data/b8:192": "E:ID_FS_TYPE=linux_raid_member\n",
		"sys/sdf/holders/md0": "", "sys/sdi/ro": "1\n", "sys/loop0/size": "0\n", "sys/dm-0/slaves/nbd0": "->sys/nbd0", "sys/nvme0c0n1/hidden": "1\n",
	})
	devices, _, err := l.List(t.Context())
	got := map[string]string{}
	for _, d := range devices {
		name := filepath.Base(d.Device)
		got[name] = strings.TrimSpace(d.State + " " + d.Detail)
		if name == "sdb" && (d.Disk.Path != l.root+"/dev/disk/by-id/ata-Big_S1" || d.Disk.Model != "Big" || d.Disk.Serial != "S1" || d.SizeBytes != 4<<20) {
			t.Errorf("sdb is %v", d)
		}
	}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("%v\n got %q\nwant %q", err, got, want)
	}
}

func TestListOutlastsDisksThatHang(t *testing.T) {
	const hung = 2 * probesAtOnce
	var names []string
	for i := range maxListed + 3 {
		names = append(names, fmt.Sprintf("d%03d", i))
	}
	root := machine(t, names, nil)
	synctest.Test(t, func(t *testing.T) {
		var waiting atomic.Int32
		responds := make(chan struct{})
		l := NewLister(func(path string) (Content, error) {
			if filepath.Base(path) < names[hung] {
				waiting.Add(1)
				<-responds
			}
			return Content{Blank: true}, nil
		})
		l.root = root
		check := func(want map[string]int) {
			devices, omitted, err := l.List(t.Context())
			got := map[string]int{}
			for _, d := range devices {
				got[d.State]++
			}
			if err != nil || omitted != 3 || !maps.Equal(got, want) {
				t.Errorf("%v, %d omitted, %v; want %v", got, omitted, err, want)
			}
		}
		for range 2 {
			check(map[string]int{unresponsive: hung, free: maxListed - hung})
		}
		if n := waiting.Load(); n != hung {
			t.Errorf("%d reads wait for %d disks", n, hung)
		}
		close(responds)
		synctest.Wait()
		check(map[string]int{free: maxListed})
	})
}
