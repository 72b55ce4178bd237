package api

// This file defines the operations' inputs. Field names match those of `-o json` where both exist.
// Fields tagged `path` or `query` come from the URL.

// named identifies a volume, VM, host or store.
type named struct {
	Name string `json:"-" path:"name" doc:"name"`
}

// page selects a page of a list.
type page struct {
	Search  string `json:"-" query:"search" doc:"return only names that contain this text"`
	After   uint64 `json:"-" query:"after" doc:"return only higher IDs; pass the last ID of the previous page"`
	Limit   uint64 `json:"-" query:"limit" doc:"maximum number of results; 0 for all"`
	Deleted bool   `json:"-" query:"deleted" doc:"list the deleted volumes that can be undeleted"`
}

// chunkPage selects a page of a volume's chunks.
type chunkPage struct {
	named
	From  uint64 `json:"-" query:"from" doc:"return only chunks at or after this offset, in bytes"`
	Limit uint64 `json:"-" query:"limit" doc:"maximum number of results; default and maximum 4096"`
}

// NewVolume is the request to create a volume.
type NewVolume struct {
	Name     string            `json:"name" doc:"name"`
	Size     uint64            `json:"sizeBytes" doc:"size in bytes, a multiple of 4096"`
	Replicas uint32            `json:"replicas,omitempty" doc:"number of replicas, 1 to 5; default 3, or as many as there are failure domains"`
	Domain   string            `json:"failureDomain,omitempty" doc:"failure domain that separates the replicas: host, rack or zone"`
	Tenant   string            `json:"tenant,omitempty" doc:"tenant that owns the volume"`
	Thick    bool              `json:"thick,omitempty" doc:"reserve space for the whole volume"`
	Key      string            `json:"encryptedWith,omitempty" doc:"encrypt the volume; the name of the key that wraps its key, such as default"`
	Tags     map[string]string `json:"tags,omitempty" doc:"tags, as names and values"`
}

type attach struct {
	named
	Host     string `json:"host,omitempty" doc:"host to attach on; default: the current host, else a host with a replica"`
	HandOver bool   `json:"handOver,omitempty" doc:"first make the current host flush and detach the volume"`
	Takeover bool   `json:"takeover,omitempty" doc:"attach even if another host holds the volume, and fence that host"`
	Force    bool   `json:"force,omitempty" doc:"hand over or take over even if a client is using the volume"`
}

type detach struct {
	named
	Force bool `json:"force,omitempty" doc:"detach even if a client is using the volume or writes are pending"`
}

type resize struct {
	named
	Size    uint64 `json:"sizeBytes" doc:"new size in bytes"`
	Discard bool   `json:"discardTail,omitempty" doc:"shrink even if there is data beyond the new end"`
	Force   bool   `json:"force,omitempty" doc:"shrink even if a client is using the volume, or into a partition or file system"`
	Grow    bool   `json:"growOnly,omitempty" doc:"refuse to shrink"`
	Drop    bool   `json:"dropSnapshots,omitempty" doc:"delete the snapshots of backups and policies that are larger than the new size"`
}

type rename struct {
	named
	New string `json:"name" doc:"new name"`
}

type undeletion struct {
	named
	New string `json:"name,omitempty" flag:"name" doc:"new name of the volume; default: its old name"`
}

type removal struct {
	named
	Keep  string `json:"-" query:"keep" sample:"24h" doc:"how long the volume can be undeleted, such as 12h or 7d; default 24h"`
	Force bool   `json:"-" query:"force" doc:"delete even if a client is reading one of its snapshots"`
}

type setReplicas struct {
	named
	Replicas uint32 `json:"replicas" doc:"number of replicas, 1 to 5"`
}

type newSnapshot struct {
	Volumes []string `json:"volumes" doc:"volumes to snapshot at the same instant"`
	Name    string   `json:"name,omitempty" doc:"snapshot name; default: the current time"`
}

type ofVolume struct {
	Volume string `json:"-" query:"volume" doc:"return only results for this volume"`
}

type oneSnapshot struct {
	named
	Snapshot string `json:"-" path:"snapshot" doc:"snapshot name"`
}

type newClone struct {
	oneSnapshot
	New string `json:"name" doc:"name of the new volume"`
}

type eventsAfter struct {
	After uint64 `json:"-" query:"after" doc:"return only events with a higher sequence number"`
	Last  uint64 `json:"-" query:"last" doc:"return only this many of the latest events"`
}

type startVM struct {
	named
	Host string `json:"host,omitempty" doc:"host to start on; default: chosen by the scheduler"`
}

type stopVM struct {
	named
	Force bool `json:"force,omitempty" doc:"force off without a guest shutdown"`
}

type moveVM struct {
	named
	To        string `json:"to,omitempty" doc:"target host; default: chosen by the scheduler"`
	Cold      bool   `json:"cold,omitempty" doc:"shut the guest down and start it on the target"`
	Bandwidth uint64 `json:"bandwidthBytes,omitempty" doc:"limit for copying the memory, in bytes per second; default: that of the cluster"`

	AcrossVendors bool `json:"acrossVendors,omitempty" doc:"allow a target whose CPU is of another vendor, although the guest may crash there"`
}

type drain struct {
	named
	Dry          bool `json:"dryRun,omitempty" flag:"dry-run" doc:"only report how much would move"`
	AllowRestart bool `json:"allowRestart,omitempty" doc:"restart the VMs that cannot migrate live on other hosts"`
}

type maintenance struct {
	named
	For          string `json:"for" sample:"30m" doc:"duration of the maintenance, such as 30m or 2h"`
	KeepVMs      bool   `json:"keepVMs,omitempty" doc:"do not migrate the VMs; they restart on this host afterwards"`
	AllowRestart bool   `json:"allowRestart,omitempty" doc:"restart the VMs that cannot migrate live on other hosts"`
	Dry          bool   `json:"dryRun,omitempty" flag:"dry-run" doc:"only report which VMs would move, and what would stop"`
	Force        bool   `json:"force,omitempty" doc:"begin even if the quorum or a volume depends on the host's machine"`
	SeparateMeta bool   `json:"separateMeta,omitempty" doc:"metadata nodes whose addresses match no host have machines of their own"`
}

type retire struct {
	named
	Undo bool `json:"undo,omitempty" doc:"return the store to service"`
}

type newDisk struct {
	named
	Volume string `json:"volume" doc:"volume to add as a disk"`
}

type oldDisk struct {
	named
	Volume string `json:"-" path:"volume" doc:"volume to remove from the VM"`
}
