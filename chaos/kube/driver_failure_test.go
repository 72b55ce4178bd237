package kube

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/kube/workload"
)

// This file has the scenarios in which the chart's pods fail.

// Pods keep writing while the driver and the device service are replaced, deleted or killed.
func (r rig) restartPods() {
	for _, n := range nodes {
		r.apply(claim{name: n.name}.manifest() + "---\n" + r.podManifest(pod{name: n.name, node: n}, "Always"))
	}
	undisturbed := func() {
		r.t.Helper()
		r.awaitDriver()
		for _, n := range nodes {
			r.awaitUndisturbed(n.name)
		}
	}
	undisturbed()
	r.kubectl("-n", "kube-system", "delete", "pod", "-l", fmt.Sprintf("app in (%s, %s)", controllerApp, nodeApp))
	undisturbed()
	r.kubectl("-n", "kube-system", "rollout", "restart", "daemonset/"+deviceApp)
	undisturbed()
	r.kubectl("-n", "kube-system", "delete", "pod", "-l", "app="+deviceApp)
	undisturbed()
	for _, c := range r.containers(deviceApp, "device") {
		r.signalContainer(c, "KILL")
	}
	undisturbed()

	// New containers read it all back.
	for _, n := range nodes {
		r.kubectl("delete", "pod/"+n.name)
		r.startWriter(pod{name: n.name, node: n.other()})
	}
}

// The driver dies in the middle of each call of a claim's life, and Kubernetes gets through anyway.
func (r rig) interruptedCalls() {
	const name = "db"
	n := clientNode
	r.interruptController("CreateVolume", func() {
		r.apply(claim{name: name, class: "immediate", attributes: "iops-1"}.manifest())
	})
	pv := r.persistentVolume(name)

	// The limit of 1 IOPS keeps the node busy with the new file system. Its driver is paused until the
	// controller has been killed.
	driver := r.containerOn(n, nodeApp, "driver")
	r.interruptController("ControllerPublishVolume", func() {
		r.signalContainer(driver, "STOP")
		r.apply(r.podManifest(pod{name: name, node: n}, "Always"))
	})
	r.signalContainer(driver, "CONT")
	r.await("the node writes the file system", func() error {
		_, err := r.tryOn(n, `for d in /sys/block/nbd*/pid; do read reads writes <${d%pid}inflight; [ $writes = 0 ] || exit 0; done; exit 1`)
		return err
	})
	r.killInCall(driver, "NodeStageVolume", func() {})

	r.interruptController("ControllerModifyVolume", func() { r.requestLimit(name, 900) })
	r.awaitLimit(name, 900)
	r.awaitWrites(name)

	r.interruptController("ControllerExpandVolume", func() { r.requestSize(name, 128) })
	r.awaitSize(name, 128)
	r.interruptNode(n, "NodeExpandVolume", func() { r.requestSize(name, 256) })
	r.awaitSize(name, 256)

	r.interruptController("CreateSnapshot", func() { r.apply(snapshotManifest("monday", name)) })
	r.awaitField("volumesnapshot/monday", "{.status.readyToUse}", "true")
	r.interruptController("DeleteSnapshot", func() { r.kubectl("delete", "--wait=false", "volumesnapshot/monday") })
	r.awaitNone("volumesnapshotcontent")
	r.awaitEmpty("snapshot", "ls")
	r.awaitUndisturbed(name)

	// This pod does not write, so that it can end while the device service is paused.
	r.kubectl("delete", "pod/"+name)
	before := r.ledger.State(name)
	r.apply(r.podManifest(pod{name: name, node: n, args: []string{"-interval", "24h"}}, "Always"))
	r.awaitState(name, func(s workload.State) bool { return s.Verified > before.Verified })
	r.interruptNode(n, "NodeUnstageVolume", func() { r.kubectl("delete", "--wait=false", "pod/"+name) })
	r.awaitNone("pod,volumeattachment")

	// After a pod, unpublishing would follow unstaging too closely to pause the metadata in between.
	r.apply(fmt.Sprintf("{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: %s}, spec: {attacher: csi.cairnstore.github.io, "+
		"nodeName: %s, source: {persistentVolumeName: %s}}}", name, n.name, strings.TrimPrefix(pv, "pv/")))
	r.awaitField("volumeattachment/"+name, "{.status.attached}", "true")
	r.interruptController("ControllerUnpublishVolume", func() { r.kubectl("delete", "--wait=false", "volumeattachment/"+name) })
	r.awaitNone("volumeattachment")

	r.startWriter(pod{name: name, node: n.other()})
	r.kubectl("delete", "pod/"+name)
	r.awaitNone("volumeattachment")
	r.interruptController("DeleteVolume", func() { r.kubectl("delete", "--wait=false", "pvc/"+name) })
}

// interruptController kills the controller in a call that trigger causes, and that waits for the
// paused metadata nodes.
func (r rig) interruptController(call string, trigger func()) {
	r.t.Helper()
	r.awaitDriver()
	drivers := r.containers(controllerApp, "driver")
	logged := map[string]string{"ControllerPublishVolume": ": publishing ", "ControllerUnpublishVolume": ": unpublishing "}[call]
	logs := r.watchLogs("*/pods/*_" + controllerApp + "-*/*/*.log")
	resume := r.pauseMetadata()
	trigger()
	file := logs.await(cmp.Or(logged, `method="/csi.v1.Controller/`+call+`"`))
	for _, c := range drivers {
		if strings.Contains(file, c.pod) {
			// A sidecar would notice only at its next call, and exit without making it.
			var sidecars []container
			for _, name := range []string{"provisioner", "attacher", "resizer", "snapshotter"} {
				sidecars = append(sidecars, r.containerOn(c.node, controllerApp, name))
			}
			r.killInCall(c, call, resume, sidecars...)
			return
		}
	}
	r.t.Fatalf("%s belongs to none of %v", file, drivers)
}

// interruptNode kills a node's driver in a call that trigger causes, and that waits for the paused
// device service.
func (r rig) interruptNode(n node, call string, trigger func()) {
	r.t.Helper()
	r.awaitDriver()
	driver, service := r.containerOn(n, nodeApp, "driver"), r.containerOn(n, deviceApp, "device")
	logs := r.watchLogs(n.name + "/kubelet.log")
	r.signalContainer(service, "STOP")
	trigger()
	logged := map[string]string{"NodeExpandVolume": "has SINGLE_NODE_MULTI_WRITER capability"}[call] // kubelet's last line before it
	logs.await(cmp.Or(logged, "calling "+call+" rpc"))
	time.Sleep(time.Second) // the call reaches the driver
	r.killInCall(driver, call, func() { r.signalContainer(service, "CONT") })
}

// killInCall ends a driver at once, with SIGQUIT. Its last words are the stacks of its goroutines,
// which prove that it was in the call. The other containers end after it.
func (r rig) killInCall(c container, call string, resume func(), others ...container) {
	r.t.Helper()
	logs := r.watchLogs(c.node.name + "/pods/*_" + c.pod + "_*/driver/*.log")
	r.signalContainer(c, "QUIT")
	logs.await("SIGQUIT")
	resume()
	logs.await("_" + call + "_Handler")
	for _, o := range others {
		_, _ = r.tryOn(o.node, o.killCommand("KILL")) // it may have exited
	}
	r.await("the containers have restarted", func() error {
		ready := r.kubectl("-n", "kube-system", "get", "pod", c.pod, "-o", "jsonpath={.status.containerStatuses[?(@.ready==true)].containerID}")
		if slices.ContainsFunc(append(others, c), func(old container) bool { return strings.Contains(ready, old.id) }) {
			return errors.New("the pod's status has an old container")
		}
		return nil
	})
	r.t.Logf("killed the driver in %s", call)
}
