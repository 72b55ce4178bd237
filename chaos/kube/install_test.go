package kube

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// This file installs the driver as docs/how-to/kubernetes.md describes.

// The chart's workloads, in kube-system. Their pods have the label app with the same name.
const (
	controllerApp = "cairn-csi-controller"
	nodeApp       = "cairn-csi-node"
	deviceApp     = "cairn-csi-device"
)

// install installs the chart in a cluster without the snapshot CRDs, and uses it. It then adds the
// CRDs, and upgrades the release while the pod writes.
func (r rig) install() {
	if r.started("snapshot-controller") {
		return // a cluster that was kept
	}
	r.importImages()
	r.createLogin("cairn-login", "kubernetes", "operator")
	r.createLogin("cairn-node-login", "kubernetes-nodes", "attach")
	r.helm("install")
	r.awaitDriver()

	r.apply(claim{name: "first"}.manifest())
	r.startWriter(pod{name: "first", node: clientNode})
	r.kubectl("apply", "--server-side", "-f", filepath.Join(os.Getenv(imagesEnv), "crds"))
	r.kubectl("wait", "--for=condition=Established", "crd", "--all")
	r.helm("upgrade")
	r.awaitDriver()
	r.kubectl("get", "volumesnapshotclass/cairn")
	r.awaitUndisturbed("first")

	r.start("snapshot-controller", filepath.Join(os.Getenv(imagesEnv), "bin", "snapshot-controller"), "--kubeconfig", r.path("admin.conf"))
	r.apply(classes)
	r.deleteAll()
}

// classes are those that the scenarios need beside the chart's.
const classes = `
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: immediate}
provisioner: csi.cairnstore.github.io
allowVolumeExpansion: true
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: xfs}
provisioner: csi.cairnstore.github.io
allowVolumeExpansion: true
parameters: {csi.storage.k8s.io/fstype: xfs}
mountOptions: [_netdev, noatime]
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: iops-1}
driverName: csi.cairnstore.github.io
parameters: {iops: "1"}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: iops-500}
driverName: csi.cairnstore.github.io
parameters: {iops: "500"}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: iops-900}
driverName: csi.cairnstore.github.io
parameters: {iops: "900"}
`

// importImages takes the place of a registry.
func (r rig) importImages() {
	archives, err := filepath.Glob(filepath.Join(os.Getenv(imagesEnv), "*.tar"))
	r.check(err)
	for _, a := range append(archives, filepath.Join(os.Getenv(chartEnv), "cairn.oci.tar")) {
		r.run("cp", a, r.path("images"))
	}
	var wg sync.WaitGroup
	errs := make([]error, len(nodes))
	for i, n := range nodes {
		wg.Go(func() {
			_, errs[i] = r.tryOn(n, "for a in /opt/images/*.tar; do ctr -n k8s.io images import $a; done; sync")
		})
	}
	wg.Wait()
	for i, n := range nodes {
		r.check(errs[i])
		if modules := r.on(n, "cat /proc/modules"); strings.Contains(modules, "nbd ") {
			r.t.Fatalf("%s has the module nbd before the installation", n.name)
		}
	}
}

// createLogin creates a cairn user, and a Secret with its credential.
func (r rig) createLogin(secret, user, role string) {
	token := r.cairn("user", "add", user, "--role", role, "--key-valid", "3650d")
	_, err := r.try(token, testenv.Binary(r.t), "login", "-", "--to", r.path(secret))
	r.check(err)
	r.kubectl("-n", "kube-system", "create", "secret", "generic", secret, "--from-file="+r.path(secret))
}

// helm installs or upgrades the chart. Only the log level differs from the defaults: the sidecars
// then log each call.
func (r rig) helm(verb string) {
	r.t.Helper()
	r.run(r.program("helm"), verb, "-n", "kube-system", "cairn-csi", filepath.Join(os.Getenv(chartEnv), "cairn-csi.tgz"),
		"--set", "sidecarLogLevel=5")
}

// awaitDriver waits until all the chart's pods are current and ready, and each node has registered
// the driver.
func (r rig) awaitDriver() {
	r.t.Helper()
	for _, object := range []string{"daemonset/" + deviceApp, "daemonset/" + nodeApp, "deployment/" + controllerApp} {
		r.kubectl("-n", "kube-system", "rollout", "status", object, fmt.Sprint("--timeout=", patience))
	}
	for _, n := range nodes {
		r.awaitField("csinode/"+n.name, "{.spec.drivers[0].name}", "csi.cairnstore.github.io")
	}
}
