package drive

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// tree creates files in a new directory. A content that starts with "->" makes a link.
func tree(t *testing.T, files map[string]string) string {
	dir := t.TempDir()
	for name, content := range files {
		name = filepath.Join(dir, name)
		err := os.MkdirAll(filepath.Dir(name), 0o700)
		if target, link := strings.CutPrefix(content, "->"); link {
			err = errors.Join(err, os.Symlink(filepath.Join(dir, target), name))
		} else {
			err = errors.Join(err, os.WriteFile(name, []byte(content), 0o700))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestDrivesUnderADevice(t *testing.T) {
	sys := tree(t, map[string]string{
		"nvme0n1/device/model": "Fast  One   \n", "nvme0n1/device/serial": " N1\x1b\xff\n",
		"sda/device/model": "Slow\n", "sda/device/vpd_pg80": "\x00\x80\x00\x24   S1", "sda/sda1/partition": "1\n", "sda/sda2/partition": "2\n",
		"vda/serial": "V1", "loop0/size": "8\n",
		"md0/slaves/sda1": "->sda/sda1", "md0/slaves/nvme0n1": "->nvme0n1", "dm-0/slaves/md0": "->md0", "dm-0/slaves/sda2": "->sda/sda2",
	})
	for name, want := range map[string]string{"nvme0n1": "Fast One|N1", "sda/sda1": "Slow|S1", "vda": "|V1", "loop0": "|", "gone": "|", "dm-0": "Fast One, Slow|N1, S1"} {
		if d := Describe("", collect(nil, filepath.Join(sys, name))); d.Model+"|"+d.Serial != want {
			t.Errorf("%s: %v, want %s", name, d, want)
		}
	}
}

func TestStableName(t *testing.T) {
	dev := tree(t, map[string]string{"sda": "", "sdb": "", "by-id/ata-A": "->sda", "by-id/lvm-pv-uuid-1": "->sdb", "by-id/wwn-B": "->sdb"})
	if got := stableNames(dev + "/by-id")[dev+"/sdb"]; got != dev+"/by-id/wwn-B" {
		t.Errorf("sdb is called %q", got)
	}
}

func TestHealthFromSmartctl(t *testing.T) {
	const passed = `{"smart_status":{"passed":true},`
	for output, want := range map[string]string{
		passed + `"nvme_smart_health_information_log":{"percentage_used":3,"media_errors":0}}`:                                                               "ok: ",
		passed + `"nvme_smart_health_information_log":{"percentage_used":93}}`:                                                                               "warning: it has used 93 %",
		passed + `"ata_smart_attributes":{"table":[{"name":"Raw_Read_Error_Rate","raw":{"value":99}},{"name":"Current_Pending_Sector","raw":{"value":8}}]}}`: "warning: its count of media errors is 8",
		passed + `"scsi_error_counter_log":{"read":{"total_uncorrected_errors":2}}}`:                                                                         "warning: its count of media errors is 2",
		`{"smart_status":{"passed":false}}`:                                  "failing: it fails",
		`{"smartctl":{"messages":[{"string":"Device is in STANDBY mode"}]}}`: "unknown: Device is in STANDBY",
		`UNRECOGNIZED OPTION: json`:                                          "unknown: smartctl gave no report",
	} {
		mock := tree(t, map[string]string{"mock": "#!/bin/sh\necho '" + output + "'\nexit 8\n"}) + "/mock"
		if h := (Drive{Device: "mock"}).Health(t.Context(), mock); !strings.HasPrefix(h.State+": "+h.Why, want) {
			t.Errorf("%s gives %v, want %s", output, h, want)
		}
	}
	for _, missing := range []string{"", t.TempDir() + "/smartctl"} {
		if h := (Drive{}).Health(t.Context(), missing); h != nil {
			t.Errorf("without the program: %v", h)
		}
	}
}
