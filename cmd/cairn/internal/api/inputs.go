package api

// What operations take. Names are those of `-o json`, where that has them too; fields with a
// tag `path` or `query` stand in the address.

// named is one volume, VM, host or store.
type named struct {
	Name string `json:"-" path:"name" doc:"its name"`
}

// page is a part of a list.
type page struct {
	Search  string `json:"-" query:"search" doc:"only those whose name has this in it"`
	After   uint64 `json:"-" query:"after" doc:"only those with a higher id: the last one's of the page before"`
	Limit   uint64 `json:"-" query:"limit" doc:"at most so many; 0: all"`
	Deleted bool   `json:"-" query:"deleted" doc:"those that can be had back instead"`
}

// chunkPage is a part of a volume's chunks.
type chunkPage struct {
	named
	From  uint64 `json:"-" query:"from" doc:"only those at this offset or beyond"`
	Limit uint64 `json:"-" query:"limit" doc:"at most so many; default and at most 4096"`
}

// NewVolume is a volume to be made.
type NewVolume struct {
	Name     string            `json:"name" doc:"its name"`
	Size     uint64            `json:"sizeBytes" doc:"a multiple of 4096"`
	Replicas uint32            `json:"replicas,omitempty" doc:"copies, 1 to 5; 0: 3, or as many as there is room for"`
	Domain   string            `json:"failureDomain,omitempty" doc:"no two copies in the same host, rack or zone"`
	Tenant   string            `json:"tenant,omitempty" doc:"whose it is"`
	Thick    bool              `json:"thick,omitempty" doc:"set the space for all of it aside"`
	Key      string            `json:"encryptedWith,omitempty" doc:"encrypt it with a key that this one wraps: default, or another name"`
	Tags     map[string]string `json:"tags,omitempty" doc:"names and values"`
}

type attach struct {
	named
	Host     string `json:"host,omitempty" doc:"default: where it is attached, else where a copy is"`
	HandOver bool   `json:"handOver,omitempty" doc:"have the host that holds it give it up first"`
	Takeover bool   `json:"takeover,omitempty" doc:"even when another host holds it: that host is fenced"`
	Force    bool   `json:"force,omitempty" doc:"also from a client that reads or writes"`
}

type detach struct {
	named
	Force bool `json:"force,omitempty" doc:"whoever uses it, and whatever waits"`
}

type resize struct {
	named
	Size    uint64 `json:"sizeBytes" doc:"the new size"`
	Discard bool   `json:"discardTail,omitempty" doc:"shrink although data lies beyond the new end"`
	Force   bool   `json:"force,omitempty" doc:"shrink although a client reads or writes it"`
}

type rename struct {
	named
	New string `json:"name" doc:"the new name"`
}

type removal struct {
	named
	Keep  string `json:"-" query:"keep" sample:"24h" doc:"for how long it can be had back, as 12h or 7d; default 24h"`
	Force bool   `json:"-" query:"force" doc:"although a client reads one of its snapshots"`
}

type copies struct {
	named
	Replicas uint32 `json:"replicas" doc:"copies of each chunk, 1 to 5"`
}

type newSnapshot struct {
	Volumes []string `json:"volumes" doc:"cut at one moment"`
	Name    string   `json:"name,omitempty" doc:"default: the time"`
}

type ofVolume struct {
	Volume string `json:"-" query:"volume" doc:"only this one's"`
}

type oneSnapshot struct {
	named
	Snapshot string `json:"-" path:"snapshot" doc:"the snapshot's name"`
}

type newClone struct {
	oneSnapshot
	New string `json:"name" doc:"of the new volume"`
}

type eventsAfter struct {
	After uint64 `json:"-" query:"after" doc:"only events with a higher number"`
	Last  uint64 `json:"-" query:"last" doc:"only the last so many"`
}

type newVM struct {
	Name    string   `json:"name" doc:"its name"`
	Disks   []string `json:"disks" doc:"volumes; it boots from the first"`
	CPUs    uint32   `json:"cpus,omitempty" doc:"processors; default 1"`
	Memory  uint64   `json:"memoryBytes,omitempty" doc:"default 512 MiB"`
	Display bool     `json:"display,omitempty" doc:"with a screen"`
}

type startVM struct {
	named
	Host string `json:"host,omitempty" doc:"default: the best one"`
}

type stopVM struct {
	named
	Force bool `json:"force,omitempty" doc:"pull its plug"`
}

type moveVM struct {
	named
	To   string `json:"to,omitempty" doc:"host; default: the best other one"`
	Cold bool   `json:"cold,omitempty" doc:"shut the guest down and start it there"`
}

type drain struct {
	named
	Dry bool `json:"dryRun,omitempty" doc:"only say how much it would move"`
}

type away struct {
	named
	For     string `json:"for" sample:"30m" doc:"how long it may be away, as 30m or 2h"`
	KeepVMs bool   `json:"keepVMs,omitempty" doc:"its VMs stay, and start there again"`
}

type retire struct {
	named
	Undo bool `json:"undo,omitempty" doc:"put it into service again"`
}

type newDisk struct {
	named
	Volume string `json:"volume" doc:"that becomes a disk"`
}

type oldDisk struct {
	named
	Volume string `json:"-" path:"volume" doc:"that is a disk of it"`
}
