// This file defines the result of `cairn bench cluster`.

package clusterops

import (
	"encoding/hex"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// BenchReport is the output of `cairn bench cluster -o json`. The task's result has only the measured figures.
type BenchReport struct {
	_ struct{} `doc:"the measurements of a cluster"`

	Paced    bool           `json:"paced" doc:"whether measurements paused, because other volumes were attached"`
	Disks    []BenchDisk    `json:"disks" doc:"one entry for each store"`
	Links    []BenchLink    `json:"links" doc:"one entry for each direction between two hosts"`
	Volumes  []BenchVolume  `json:"volumes" doc:"one entry for each host"`
	Limits   []BenchLimit   `json:"limits,omitzero" doc:"what limits commits, and what limits large writes"`
	Findings []BenchFinding `json:"findings,omitzero" doc:"what an administrator should look at"`

	partial bool // replicas may have been on hosts that were not measured
}

var _ admin.ScratchResult = (*BenchReport)(nil)

// DiscardsOwned implements admin.ScratchResult.
func (*BenchReport) DiscardsOwned() {}

// BenchDisk has the figures of a store's disk.
type BenchDisk struct {
	_ struct{} `doc:"the figures of a store's disk"`

	Host           string `json:"host" doc:"its host"`
	Store          string `json:"store" doc:"ID of the store"`
	Path           string `json:"path,omitempty" doc:"path of the store"`
	Class          string `json:"class,omitempty" enum:"fast,slow" doc:"class of the store"`
	Kind           string `json:"kind" enum:"hdd,ssd,ssd-direct,virtual,memory,unknown" doc:"kind of disk; ssd-direct reports no volatile write cache"`
	SyncUs         uint64 `json:"syncUs" doc:"median latency of the flush after a 4 KiB write"`
	SyncP99Us      uint64 `json:"syncP99Us" doc:"99th percentile of that latency"`
	BytesPerSecond uint64 `json:"bytesPerSecond" doc:"rate of durable 1 MiB writes"`
	Outlier        bool   `json:"outlier,omitempty" doc:"whether it is much slower than other disks of its kind and class"`
	Suspect        bool   `json:"suspect,omitempty" doc:"whether its syncs are too fast for its kind"`
}

// BenchLink has the figures of one direction between two hosts.
type BenchLink struct {
	_ struct{} `doc:"the figures of one direction between two hosts"`

	From           string `json:"from" doc:"the host that sent the data"`
	To             string `json:"to" doc:"the host that read it"`
	RoundTripUs    uint64 `json:"roundTripUs" doc:"median latency of a cached 4 KiB read"`
	BytesPerSecond uint64 `json:"bytesPerSecond" doc:"rate of cached 1 MiB reads"`
	MTU            int    `json:"mtu,omitempty" doc:"size of the largest probe that passes all paths; absent if it is unknown"`
	Outlier        bool   `json:"outlier,omitempty" doc:"whether it is much slower than other links"`
}

// BenchVolume has the figures of a replicated volume.
type BenchVolume struct {
	_ struct{} `doc:"the figures of a replicated volume"`

	Host           string `json:"host" doc:"the host that wrote to it"`
	Replicas       uint32 `json:"replicas" doc:"number of replicas"`
	CommitUs       uint64 `json:"commitUs" doc:"median latency of a 4 KiB write with its flush"`
	CommitP99Us    uint64 `json:"commitP99Us" doc:"99th percentile of that latency"`
	BytesPerSecond uint64 `json:"bytesPerSecond" doc:"rate of durable 1 MiB writes"`
	Outlier        bool   `json:"outlier,omitempty" doc:"whether it is much slower than on other hosts"`
}

// BenchLimit names the part of the cluster that limits a workload.
type BenchLimit struct {
	_ struct{} `doc:"the part of the cluster that limits a workload"`

	Workload string `json:"workload" enum:"commits,large writes" doc:"the workload"`
	By       string `json:"by" enum:"disk,network,cpu" doc:"what limits it"`
	Text     string `json:"text" doc:"the same as a sentence, with figures"`
}

// BenchFinding is something that an administrator should look at.
type BenchFinding struct {
	_ struct{} `doc:"something that an administrator should look at"`

	Kind string `json:"kind" enum:"outlier,suspect,network,skipped" doc:"kind of finding"`
	Text string `json:"text" doc:"one sentence"`
}

// The kinds of findings.
const (
	benchOutlier = "outlier"
	benchSuspect = "suspect"
	benchNetwork = "network"
	benchSkipped = "skipped"
)

func (r *BenchReport) note(kind string, texts ...string) {
	for _, text := range texts {
		r.Findings = append(r.Findings, BenchFinding{Kind: kind, Text: text})
	}
}

// describe adds what the metadata knows of the disks, and what the hosts' probes know of the links.
func (r *BenchReport) describe(hosts []*pb.HostState, network *Network) {
	stores := map[string]*pb.StoreState{}
	for _, h := range hosts {
		for _, st := range h.Stores {
			stores[hex.EncodeToString(st.Store.Id)] = st
		}
	}
	for i := range r.Disks {
		d := &r.Disks[i]
		d.Path, d.Class = stores[d.Store].GetUsage().GetDisk().GetPath(), state.ClassOf(stores[d.Store].GetStore())
	}
	for i := range r.Links {
		l := &r.Links[i]
		for _, p := range network.Reach {
			if p.From == l.From && p.To == l.To && p.Alive && p.Packet > 0 && (l.MTU == 0 || p.Packet < l.MTU) {
				l.MTU = p.Packet
			}
		}
	}
}
