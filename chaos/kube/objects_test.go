package kube

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/chaos/kube/workload"
)

// This file writes the manifests of claims, snapshots and pods.

// claim describes a PersistentVolumeClaim.
type claim struct {
	name       string
	class      string // default: the chart's
	size       string // default: 64Mi
	block      bool
	attributes string // its VolumeAttributesClass
	clones     string // the claim that it starts from,
	restores   string // or the snapshot
}

func (c claim) manifest() string {
	m := fmt.Sprintf(`---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: %s}
spec:
  storageClassName: %s
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: %s}}
`, c.name, cmp.Or(c.class, "cairn"), cmp.Or(c.size, "64Mi"))
	if c.block {
		m += "  volumeMode: Block\n"
	}
	if c.attributes != "" {
		m += "  volumeAttributesClassName: " + c.attributes + "\n"
	}
	if c.clones != "" {
		m += "  dataSource: {kind: PersistentVolumeClaim, name: " + c.clones + "}\n"
	}
	if c.restores != "" {
		m += "  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: " + c.restores + "}\n"
	}
	return m
}

func snapshotManifest(name, claim string) string {
	return fmt.Sprintf(`
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: %s}
spec: {volumeSnapshotClassName: cairn, source: {persistentVolumeClaimName: %s}}
`, name, claim)
}

// pod describes a pod of package workload. It reports to the ledger under its name.
type pod struct {
	name   string
	node   node     // default: any
	claims []string // default: the one with the pod's name
	block  bool
	args   []string
}

// podSpec returns the pod's spec on one line.
func (r rig) podSpec(p pod, restart string) string {
	args := append([]string{"-ledger", r.ledgerURL, "-name", p.name}, p.args...)
	if p.claims == nil {
		p.claims = []string{p.name}
	}
	var volumes, mounts, devices []string
	for _, c := range p.claims {
		volumes = append(volumes, fmt.Sprintf("{name: %s, persistentVolumeClaim: {claimName: %[1]s}}", c))
		if p.block {
			devices, args = append(devices, fmt.Sprintf("{name: %s, devicePath: /dev/%[1]s}", c)), append(args, "/dev/"+c)
		} else {
			mounts, args = append(mounts, fmt.Sprintf("{name: %s, mountPath: /%[1]s}", c)), append(args, "/"+c+"/blocks")
		}
	}
	selector := ""
	if p.node.name != "" {
		selector = "kubernetes.io/hostname: " + p.node.name
	}
	quoted, err := json.Marshal(args)
	r.check(err)
	return fmt.Sprintf("{nodeSelector: {%s}, restartPolicy: %s, dnsPolicy: Default, automountServiceAccountToken: false, volumes: [%s], "+
		"containers: [{name: workload, image: %q, args: %s, volumeMounts: [%s], volumeDevices: [%s], "+
		"env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]}]}",
		selector, restart, strings.Join(volumes, ", "), workload.Image, quoted, strings.Join(mounts, ", "), strings.Join(devices, ", "))
}

func (r rig) podManifest(p pod, restart string) string {
	return fmt.Sprintf("apiVersion: v1\nkind: Pod\nmetadata: {name: %s}\nspec: %s\n", p.name, r.podSpec(p, restart))
}

func (r rig) statefulSetManifest(p pod) string {
	return fmt.Sprintf(`
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: %s}
spec:
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec: %s
`, p.name, r.podSpec(p, "Always"))
}
