package csi

import (
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/status"
)

// undeleteAdopted checks that a claim of an existing volume comes back under its name, and in its format.
func undeleteAdopted(f fixture) {
	f.must(errOf(volumeops.Volumes(f.d.s).Create(f.Context(), volumeops.CreateVolume{Name: "restored", SizeBytes: 1 << 20})))
	id := f.handleIn(f.cairn("csi", "pv", "restored", "--claim", "shop/raw", "--format", "block", "--delete"), "shop/raw")
	f.remove(id)
	if manifest := f.cairn("csi", "undelete", "shop/raw"); f.handleIn(manifest, "shop/raw") != id || !strings.Contains(manifest, "volumeMode: Block") {
		f.Errorf("%s is undeleted as:\n%s", id, manifest)
	}
}

// failedUndelete checks that the parent of a clone that cannot be undeleted does not stay behind.
func failedUndelete(f fixture) {
	parent := f.written(1)
	r := f.request(parent)
	id := f.createFor(r)
	f.remove(id, parent)
	r.VolumeContentSource = nil
	f.createFor(r) // which takes the clone's name
	if _, err := Undelete(f.Context(), f.d.s, "id:"+id); status.Of(err) != status.Exists {
		f.Errorf("got %v, want that the name exists", err)
	}
	if v := f.get(parent); v.DeletedUnixNs == 0 && !abandoned(v) {
		f.Errorf("nothing will delete %v", v)
	}
}

// sweepOfAnotherDriver checks that a volume is kept for as long as the driver of its own Kubernetes cluster says.
func sweepOfAnotherDriver(f fixture) {
	other := f.d
	f.d = f.driver()
	f.d.cfg.Keep = 7 * 24 * time.Hour
	id := f.create("")
	f.remove(id, f.snapshot(id))
	f.must(other.sweep(f.Context(), future()))
	if v := f.get(id); time.Duration(v.PurgeUnixNs-v.DeletedUnixNs) != f.d.cfg.Keep {
		f.Errorf("it is not kept for a week: %v", v)
	}
}
