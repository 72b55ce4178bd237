package kube

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chaos/kube/workload"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// This file has the scenarios in which nothing fails.

// A node that is a cairn host serves its pods' volumes, and has a replica of them.
func (r rig) locality() {
	const label = `{.metadata.labels.topology\.csi\.cairnstore\.github\.io/host}`
	r.awaitField("node/"+hostNode.name, label, hostNode.host)
	r.awaitField("node/"+clientNode.name, label, "none")

	r.apply(claim{name: "near"}.manifest())
	r.startWriter(pod{name: "near", node: hostNode})
	v := r.volumeOf("near")
	if v.Holder != hostNode.host {
		r.t.Errorf("%s serves the volume of a pod on %s", v.Holder, hostNode.host)
	}
	type replica struct{ Host string }
	var chunks []struct{ Copies []replica }
	r.query(&chunks, "volume", "map", v.ref())
	if len(chunks) != 1 || !slices.Contains(chunks[0].Copies, replica{hostNode.host}) {
		r.t.Errorf("the volume has the chunks %v, want one with a replica on %s", chunks, hostNode.host)
	}
	if v.Tags["csi-pvc-name"] != "near" || v.Tags["csi-pvc-namespace"] != "default" {
		r.t.Errorf("the tags %v do not name the claim", v.Tags)
	}
}

// File systems and raw devices grow while their pods write.
func (r rig) resize() {
	pods := []pod{{name: "files", node: hostNode}, {name: "raw", node: clientNode, block: true}}
	for _, p := range pods {
		r.apply(claim{name: p.name, block: p.block}.manifest() + "---\n" + r.podManifest(p, "Always"))
	}
	for _, p := range pods {
		r.awaitWrites(p.name)
		r.requestSize(p.name, 256)
	}
	for _, p := range pods {
		r.awaitSize(p.name, 256)
	}
}

func (r rig) requestSize(claim string, mib int64) {
	r.t.Helper()
	r.patch("pvc/"+claim, fmt.Sprintf(`{"resources": {"requests": {"storage": "%dMi"}}}`, mib))
}

// awaitSize waits until a claim has the given size, and its writer sees that. A file system keeps
// some of it for itself.
func (r rig) awaitSize(name string, mib int64) {
	r.t.Helper()
	r.awaitField("pvc/"+name, "{.status.capacity.storage}", fmt.Sprintf("%dMi", mib))
	r.awaitState(name, func(s workload.State) bool { return s.Size > mib<<20*3/4 })
	r.awaitUndisturbed(name)
}

// A snapshot holds what was flushed before it, and nothing written after it. It outlives its claim.
func (r rig) snapshotAndRestore() {
	r.apply(claim{name: "db"}.manifest())
	r.startWriter(pod{name: "db", node: hostNode})
	before := r.awaitWrites("db").Flushed
	r.apply(snapshotManifest("monday", "db"))
	r.awaitField("volumesnapshot/monday", "{.status.readyToUse}", "true")
	after := r.awaitWrites("db").Flushed
	r.awaitWrites("db")
	restore := func(name, size string) {
		r.apply(claim{name: name, size: size, restores: "monday"}.manifest())
		if s := r.verify(pod{name: name, node: clientNode}, "db", before); s.Found > after {
			r.t.Errorf("%s has generation %d, which was written after the snapshot", name, s.Found)
		}
	}
	restore("restored", "64Mi")

	pv := r.persistentVolume("db")
	r.kubectl("delete", "pod/db", "pvc/db")
	r.kubectl("wait", "--for=delete", pv, fmt.Sprint("--timeout=", patience))
	restore("larger", "256Mi")
	if size := r.ledger.State("larger").Size; size < 192<<20 {
		r.t.Errorf("a claim of 256 MiB has a file system of %d bytes", size)
	}
}

// A VolumeAttributesClass applies when a claim is created, and when it changes.
func (r rig) attributesClass() {
	r.apply(claim{name: "limited", attributes: "iops-500"}.manifest())
	r.startWriter(pod{name: "limited", node: clientNode})
	r.awaitLimit("limited", 500)
	r.requestLimit("limited", 900)
	r.awaitLimit("limited", 900)
	r.awaitUndisturbed("limited")
}

func (r rig) requestLimit(claim string, iops uint64) {
	r.t.Helper()
	r.patch("pvc/"+claim, fmt.Sprintf(`{"volumeAttributesClassName": "iops-%d"}`, iops))
}

func (r rig) awaitLimit(claim string, iops uint64) {
	r.t.Helper()
	r.awaitField("pvc/"+claim, "{.status.currentVolumeAttributesClassName}", fmt.Sprint("iops-", iops))
	if got := r.volumeOf(claim).QoS.IOPS; got != iops {
		r.t.Errorf("the volume of %s is limited to %d IOPS, want %d", claim, got, iops)
	}
}

// An XFS claim below the minimum of mkfs.xfs mounts, with an option that is meant for mount(8), and
// grows.
func (r rig) smallXFS() {
	r.apply(claim{name: "small", class: "xfs", size: "100Mi"}.manifest())
	r.startWriter(pod{name: "small", node: clientNode})
	if mounts := r.on(clientNode, "grep ^/dev/nbd /proc/mounts"); !strings.Contains(mounts, " xfs rw,noatime") {
		r.t.Errorf("the mounts are not XFS with noatime:\n%s", mounts)
	}
	r.requestSize("small", 640)
	r.awaitSize("small", 640)
}

const staticVolume = "imported"

// A volume that the driver did not create becomes a claim, which does not delete it.
func (r rig) existingVolume() {
	r.apply(claim{name: "db"}.manifest())
	r.startWriter(pod{name: "db", node: hostNode})
	r.awaitWrites("db")
	r.kubectl("delete", "pod/db")
	r.awaitNone("volumeattachment")
	r.cairn("volume", "export", r.volumeOf("db").ref(), r.path("db.raw"))
	r.cairn("volume", "import", staticVolume, r.path("db.raw"))
	r.check(os.Remove(r.path("db.raw")))

	r.apply(r.cairn("csi", "pv", staticVolume, "--claim", "default/old"))
	r.startWriter(pod{name: "db", node: clientNode, claims: []string{"old"}})
	pv := r.persistentVolume("old")
	r.kubectl("delete", "pod/db", "pvc/old")
	r.awaitField(pv, "{.status.phase}", "Released")
	r.awaitNone("volumeattachment")
	r.kubectl("delete", pv)
	r.cairn("volume", "rm", staticVolume)
}

// A deleted claim comes back with its data.
func (r rig) undelete() {
	r.apply(claim{name: "db"}.manifest())
	r.startWriter(pod{name: "db", node: clientNode})
	r.awaitWrites("db")
	r.kubectl("delete", "pod/db", "pvc/db")
	r.awaitNone("pv")
	r.awaitEmpty("volume", "ls")

	r.apply(r.cairn("csi", "undelete", "default/db", "--class", "cairn", "--delete"))
	r.startWriter(pod{name: "db", node: hostNode})
}

// One claim has many clones at once, which are made while its pod writes.
func (r rig) clones() {
	const batch = 10
	clones := batch * testenv.Rounds(r.t, 2, 20)
	r.apply(claim{name: "origin", class: "immediate", size: "16Mi", block: true}.manifest())
	r.startWriter(pod{name: "origin", node: clientNode, block: true, args: []string{"-interval", "2s"}})
	name := func(i int) string { return fmt.Sprint("clone-", i) }
	var generations []uint64 // what each clone must hold
	for len(generations) < clones {
		flushed := r.ledger.State("origin").Flushed
		manifest, wait := "", []string{"wait", "--for=jsonpath={.status.phase}=Bound", fmt.Sprint("--timeout=", patience)}
		for range batch {
			c := claim{name: name(len(generations)), class: "immediate", size: "16Mi", block: true, clones: "origin"}
			manifest, wait, generations = manifest+c.manifest(), append(wait, "pvc/"+c.name), append(generations, flushed)
		}
		r.apply(manifest)
		r.kubectl(wait...)
	}
	r.awaitUndisturbed("origin")
	r.apply(snapshotManifest("after-clones", "origin"))
	r.awaitField("volumesnapshot/after-clones", "{.status.readyToUse}", "true")
	r.kubectl("delete", "--wait=false", "pod/origin", "pvc/origin", "volumesnapshot/after-clones")

	// Attaching all of them would take a node too long. A pod verifies some, and this process all.
	r.verify(pod{name: "clones", node: hostNode, block: true, claims: []string{name(0), name(clones / 2), name(clones - 1)}}, "origin", generations[0])
	r.kubectl("delete", "pod/clones")
	r.awaitNone("volumeattachment")
	var volumes []volume
	r.query(&volumes, "volume", "ls")
	for i, generation := range generations {
		at := slices.IndexFunc(volumes, func(v volume) bool { return v.Tags["csi-pvc-name"] == name(i) })
		if at < 0 {
			r.t.Fatalf("%s has no volume", name(i))
		}
		file := r.path(name(i))
		r.cairn("volume", "export", volumes[at].ref(), file)
		r.check((&workload.Pod{Generation: generation, Log: io.Discard}).Verify(context.Background(), "origin", file))
		r.check(os.Remove(file))
	}
}
