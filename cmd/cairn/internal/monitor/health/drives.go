// This file describes the drives under stores, and reports those that are slow or about to fail.

package health

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

// Disk identifies the disk of a store. What is not known is empty.
type Disk struct {
	Path   string `json:"path" doc:"path of the device or file on its host"`
	Model  string `json:"model" doc:"model of the drive; empty if it is unknown"`
	Serial string `json:"serial" doc:"serial number of the drive; empty if it is unknown"`
}

// ViewDisk converts the description of a disk, which may be nil.
func ViewDisk(d *pb.Disk) Disk { return Disk{d.GetPath(), d.GetModel(), d.GetSerial()} }

// DiskOf returns a store's disk according to its last heartbeat, or else to the metadata.
func DiskOf(st *pb.StoreState) Disk {
	return ViewDisk(cmp.Or(st.Usage.GetDisk(), st.Store.GetDisk()))
}

// Label formats the disk for a sentence.
func (d Disk) Label() string {
	text := cmp.Or(d.Path, "path unknown")
	if d.Model != "" {
		text += ", " + d.Model
	}
	return text + ", serial " + cmp.Or(d.Serial, "unknown")
}

// IsDevice reports whether the path is that of a device.
func (d Disk) IsDevice() bool {
	return strings.HasPrefix(d.Path, "/dev/") && !strings.HasPrefix(d.Path, "/dev/shm/")
}

// devices names a host's data disks at the end of a finding.
func (h Host) devices() string {
	var names []string
	for _, s := range h.Stores {
		if s.IsDevice() {
			names = append(names, s.ID[:8]+s.on())
		}
	}
	if len(names) == 0 {
		return ""
	}
	return "; stores offline: " + units.Some(names)
}

// on names the disk at the end of a finding.
func (d Disk) on() string {
	if d.Path == "" {
		return ""
	}
	return " (disk " + d.Label() + ")"
}

// storeDisk returns the disk of the store with an ID.
func (w *Cluster) storeDisk(id string) Disk {
	for _, h := range w.Hosts {
		for _, s := range h.Stores {
			if s.ID == id {
				return s.Disk
			}
		}
	}
	return Disk{}
}

// Drive is what smartctl last reported about a drive. Values that it lacks are nil.
type Drive struct {
	_ struct{} `doc:"the health of a drive, according to SMART"`

	Device      string `json:"device" doc:"its device"`
	Serial      string `json:"serial" doc:"serial number of the drive; empty if it is unknown"`
	State       string `json:"state" enum:"ok,warning,failing,unknown" doc:"overall health"`
	Why         string `json:"why,omitempty" doc:"the reason"`
	Checked     string `json:"checked" doc:"when it was last checked"`
	Temperature *int64 `json:"temperatureCelsius,omitempty" doc:"temperature"`
	Wear        *int64 `json:"wearPercent,omitempty" doc:"share of its endurance that is used up"`
	MediaErrors *int64 `json:"mediaErrors,omitempty" doc:"number of media errors"`
	PowerOn     *int64 `json:"powerOnHours,omitempty" doc:"hours in operation"`
}

// ViewDrives converts the health reports in a store's usage, which may be nil.
func ViewDrives(u *pb.StoreUsage) (out []Drive) {
	for _, h := range u.GetHealth() {
		out = append(out, Drive{Device: h.Device, Serial: h.Serial, State: h.State, Why: h.Why, Checked: units.Time(h.CheckedUnixNs), Temperature: h.TemperatureCelsius, Wear: h.WearPercent, MediaErrors: h.MediaErrors, PowerOn: h.PowerOnHours})
	}
	return out
}

// Summary formats the report as one line.
func (d Drive) Summary() string {
	text := d.Device + ": " + d.State
	if d.Why != "" {
		text += ": " + d.Why
	}
	add := func(format string, value *int64) {
		if value != nil {
			text += fmt.Sprintf(format, *value)
		}
	}
	add("; %d °C", d.Temperature)
	add("; %d %% worn", d.Wear)
	add("; powered on for %d h", d.PowerOn)
	return text + "; checked " + d.Checked
}

// driveHealth reports the drives of a store that show signs of failure.
func driveHealth(s Store) (out []Finding) {
	for _, d := range s.Drives {
		severity := map[string]string{"warning": Notice, "failing": Warning}[d.State]
		if severity == "" {
			continue
		}
		disk := Disk{s.Path, s.Model, d.Serial}
		out = append(out, Finding{Code: "drive-failing", Cause: "stores/" + s.ID, Severity: severity, What: fmt.Sprintf("drive %s of store %s on host %s may fail soon: %s%s", d.Device, s.ID[:8], s.Host, d.Why, disk.on()),
			Means: "if it fails, its volumes continue on their other replicas, if they have any", Next: replaceAdvice(s.ID)})
	}
	return out
}

const checkDiskAdvice = "check the host's kernel log, and the disk's cable and controller"

// StateOf describes the state that a host reports for a store. u may be nil.
func StateOf(u *pb.StoreUsage) string {
	if u.GetSlowIo() && u.Condition == pb.StoreUsage_OK {
		return "slow"
	}
	return u.GetState()
}

// slowHealth reports a store that works, but whose disk is slow.
func slowHealth(w *Cluster, s Store) []Finding {
	if !s.slowIO {
		return slowReadHealth(w, s)
	}
	return []Finding{{Code: "store-slow", Severity: Warning, What: fmt.Sprintf("store %s on host %s is slow: its disk often takes more than a second, or syncs far more slowly than the others%s", s.ID[:8], s.Host, s.on()),
		Means: "guests may wait for it, and it receives new chunks only if no other store can", Cause: "stores/" + s.ID,
		Next: slowDiskAdvice(s)}}
}

func slowDiskAdvice(s Store) string {
	return checkDiskAdvice + ", and what else uses the disk; if it stays slow, " + replaceAdvice(s.ID)
}

func replaceAdvice(store string) string {
	return fmt.Sprintf("install a new disk and run `cairn store replace %s PATH`", store[:8])
}
