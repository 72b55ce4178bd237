package health

import (
	"encoding/hex"
	"fmt"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file reports configured disks that are not in use.

// DiskProblem is a configured disk that its host does not use.
type DiskProblem struct {
	_ struct{} `doc:"a configured disk that its host does not use"`

	Path   string `json:"path" doc:"path of the device or file on its host"`
	Model  string `json:"model,omitempty" doc:"model of the drive; empty if it is unknown"` // of the device that is at the path now
	Serial string `json:"serial,omitempty" doc:"serial number of the drive; empty if it is unknown"`
	Why    string `json:"why" doc:"the reason"`
	Remedy string `json:"remedy" doc:"what to do"`
	Store  string `json:"store,omitempty" doc:"the store that was last seen at this path"`
	Since  string `json:"since" doc:"when it began"`

	diskWorks bool
}

func viewDiskProblems(problems []*pb.DiskProblem) (out []DiskProblem) {
	for _, p := range problems {
		out = append(out, DiskProblem{Path: p.Path, Model: p.Disk.GetModel(), Serial: p.Disk.GetSerial(), Why: p.Why, Remedy: p.Remedy, diskWorks: p.DiskWorks, Store: hex.EncodeToString(p.Store), Since: units.Time(p.SinceUnixNs)})
	}
	return out
}

// diskHealth reports the configured disks that are not in use.
func diskHealth(w *Cluster) (out []Finding) {
	for _, h := range w.Hosts {
		for _, p := range h.DiskProblems {
			f := Finding{Code: "disk-unused", Source: "hosts/" + h.Name, Subject: p.Path, Severity: Warning, What: fmt.Sprintf("disk %s on host %s is not in use: %s", p.Path, h.Name, p.Why), Since: p.Since, Means: "its space is not available", Next: p.Remedy}
			if p.Store != "" {
				f.Cause = "stores/" + p.Store
			}
			if p.Serial != "" {
				f.What += Disk{p.Path, p.Model, p.Serial}.on()
			}
			if volumes := w.CopiesOn(p.Store); len(volumes) > 0 {
				f.Means = "its store has replicas of " + units.Some(volumes)
			}
			out = append(out, f)
		}
	}
	return out
}
