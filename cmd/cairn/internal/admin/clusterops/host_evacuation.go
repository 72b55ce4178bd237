// This file tells which VMs can leave a host, and why the others cannot.

package clusterops

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

// Evacuation holds the options of a drain or a maintenance.
type Evacuation struct {
	request.Acts

	Name         string `json:"-" path:"name" doc:"name"`
	AllowRestart bool   `json:"allowRestart,omitempty" flag:"allow-restart" doc:"shut down the VMs that cannot migrate live, and start them on other hosts"`
	DryRun       bool   `json:"dryRun,omitempty" flag:"dry-run" doc:"only report what would move and what would stay"`
}

// Departure is the JSON form of what becomes of a VM when its host is evacuated.
type Departure struct {
	_ struct{} `doc:"a VM that has to leave its host"`

	VM       string `json:"vm" doc:"name of the VM"`
	To       string `json:"to,omitempty" doc:"its new host; absent if it stays"`
	Obstacle string `json:"obstacle,omitempty" doc:"why it cannot migrate live"`
	Failure  string `json:"failure,omitempty" doc:"why its last attempt failed"`
}

func (d Departure) String() string {
	switch {
	case d.To == "":
		return "stays, because it cannot migrate live: " + d.Obstacle
	case d.Obstacle != "":
		return fmt.Sprintf("restarts on host %s, because it cannot migrate live: %s", d.To, d.Obstacle)
	case d.Failure != "":
		return fmt.Sprintf("will retry on host %s; %s", d.To, d.Failure)
	}
	return "migrates live to host " + d.To
}

// departures predicts the evacuation of a host.
func (s HostService) departures(ctx context.Context, host string, restart bool) (out []Departure, err error) {
	ans, err := s.AskScheduler(ctx, &pb.PlaceQuestion{Evacuate: host, RestartVms: restart})
	for _, d := range ans.GetDepartures() {
		out = append(out, Departure{VM: d.Vm, To: d.To, Obstacle: d.Obstacle, Failure: d.Failure})
	}
	return out, err
}

// announceDepartures says what an evacuation will do with a host's VMs, and returns how many stay.
func (s HostService) announceDepartures(ctx context.Context, d *HostDetail, how Evacuation) (stay int, err error) {
	if len(d.VMs) == 0 {
		return 0, nil
	}
	all, err := s.departures(ctx, d.Name, how.AllowRestart)
	if err != nil {
		return 0, err
	}
	for _, w := range all {
		if s.Say("VM %s %s", w.VM, w); w.To == "" {
			stay++
		}
	}
	if stay == 0 {
		return 0, nil
	}
	advice := "remove the obstacles"
	if !how.AllowRestart {
		restarting, err := s.departures(ctx, d.Name, true)
		if err != nil {
			return 0, err
		}
		advice += restartAdvice(all, restarting)
	}
	s.Say("warning: %s cannot leave host %s: %s", units.Count(stay, "VM"), d.Name, advice)
	return stay, nil
}

// restartAdvice compares the predictions without and with --allow-restart, and says what that flag
// does for the VMs that stay.
func restartAdvice(live, restarting []Departure) string {
	var moved []string
	stuck := false
	for _, w := range live {
		switch {
		case w.To != "":
		case slices.ContainsFunc(restarting, func(r Departure) bool { return r.VM == w.VM && r.To != "" }):
			moved = append(moved, w.VM)
		default:
			stuck = true
		}
	}
	switch {
	case len(moved) == 0:
		return "; --allow-restart would not help"
	case stuck:
		return "; --allow-restart would move only " + units.Some(moved)
	}
	return ", or add --allow-restart to restart VMs on other hosts"
}
