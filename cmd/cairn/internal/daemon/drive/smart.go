// This file runs smartctl and interprets its report.

package drive

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

const (
	smartWait = 30 * time.Second
	wornAt    = 90 // percent of the rated endurance
)

// Smartctl returns the program that reads the health of drives, or "" if that is turned off.
func Smartctl() string {
	if program, set := os.LookupEnv("CAIRN_SMARTCTL"); set {
		return program
	}
	return "smartctl"
}

// report is the part of `smartctl --json` that cairn uses.
type report struct {
	Smartctl    struct{ Messages []struct{ String string } }
	Serial      string                 `json:"serial_number"`
	Status      struct{ Passed *bool } `json:"smart_status"`
	Temperature struct{ Current *int64 }
	PowerOn     struct{ Hours *int64 } `json:"power_on_time"`
	NVMe        struct {
		Used   *int64 `json:"percentage_used"`
		Errors *int64 `json:"media_errors"`
	} `json:"nvme_smart_health_information_log"`
	ATA struct {
		Table []struct {
			Name string
			Raw  struct{ Value int64 }
		}
	} `json:"ata_smart_attributes"`
	SCSIUsed *int64 `json:"scsi_percentage_used_endurance_indicator"`
	SCSI     struct {
		Read struct {
			Errors *int64 `json:"total_uncorrected_errors"`
		}
	} `json:"scsi_error_counter_log"`
}

// Health asks a drive for its health, without waking it. It returns nil if the program is not
// installed.
func (d Drive) Health(ctx context.Context, program string) *pb.DiskHealth {
	program, err := exec.LookPath(program)
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, smartWait)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, "--json", "--info", "--health", "--attributes", "--log=error", "--nocheck=standby", d.Device)
	cmd.WaitDelay = time.Second
	out, failed := cmd.Output() // the exit status is not 0 for a failing drive either
	h := interpret(out, cmp.Or(ctx.Err(), failed))
	h.Device, h.Serial, h.CheckedUnixNs = d.Device, cmp.Or(d.Serial, h.Serial), time.Now().UnixNano()
	return h
}

// interpret judges the output of smartctl. failed explains an output that is not a report.
func interpret(out []byte, failed error) *pb.DiskHealth {
	var r report
	if err := json.Unmarshal(out, &r); err != nil {
		return &pb.DiskHealth{State: "unknown", Why: fmt.Sprintf("smartctl gave no report, which needs its version 7: %v", cmp.Or(failed, err))}
	}
	h := &pb.DiskHealth{State: "ok", Serial: printable(r.Serial, maxText), TemperatureCelsius: r.Temperature.Current, PowerOnHours: r.PowerOn.Hours,
		WearPercent: cmp.Or(r.NVMe.Used, r.SCSIUsed), MediaErrors: cmp.Or(r.NVMe.Errors, r.SCSI.Read.Errors)}
	for _, a := range r.ATA.Table {
		switch a.Name { // by name, because vendors reuse the numbers
		case "Current_Pending_Sector", "Offline_Uncorrectable", "Reported_Uncorrect":
			most := max(h.GetMediaErrors(), a.Raw.Value) // they count the same sectors
			h.MediaErrors = &most
		}
	}
	var signs []string
	if n := h.GetMediaErrors(); n > 0 {
		h.State, signs = "warning", append(signs, fmt.Sprintf("its count of media errors is %d", n))
	}
	if n := h.GetWearPercent(); n >= wornAt {
		h.State, signs = "warning", append(signs, fmt.Sprintf("it has used %d %% of its rated endurance", n))
	}
	switch passed := r.Status.Passed; {
	case passed != nil && !*passed:
		h.State, signs = "failing", append(signs, "it fails its own health check")
	case passed == nil && signs == nil:
		h.State, signs = "unknown", []string{"it does not report its health"}
		if m := r.Smartctl.Messages; len(m) > 0 {
			signs[0] = printable(m[0].String, 2*maxText)
		}
	}
	h.Why = strings.Join(signs, ", and ")
	return h
}
