package api

import "github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"

// This file defines the operations' inputs. Field names match those of `-o json` where both exist.
// Fields tagged `path` or `query` come from the URL.

// named identifies a volume, VM, host or store.
type named struct {
	Name string `json:"-" path:"name" doc:"name"`
}

// page selects a page of a list.
type page struct {
	Search string `json:"-" query:"search" doc:"return only names that contain this text"`
	After  uint64 `json:"-" query:"after" doc:"return only higher IDs; pass the last ID of the previous page"`
	Limit  uint64 `json:"-" query:"limit" doc:"maximum number of results; 0 for all"`
	volumeops.ListVolumes
}

// chunkPage selects a page of a volume's chunks.
type chunkPage struct {
	named
	From  uint64 `json:"-" query:"from" doc:"return only chunks at or after this offset, in bytes"`
	Limit uint64 `json:"-" query:"limit" doc:"maximum number of results; default and maximum 4096"`
}

type rename struct {
	named
	New string `json:"name" doc:"new name"`
}

type setReplicas struct {
	named
	Replicas uint32 `json:"replicas" doc:"number of replicas, 1 to 5"`
}

type ofVolume struct {
	Volume string `json:"-" query:"volume" doc:"return only results for this volume"`
}

type oneSnapshot struct {
	named
	Snapshot string `json:"-" path:"snapshot" doc:"snapshot name"`
}
