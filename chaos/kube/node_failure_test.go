package kube

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/kube/workload"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// This file has the scenarios in which a node crashes.

// After a crash and a boot, a node's pods return by themselves, with all flushed data. The nodes
// take turns.
func (r rig) reboot() {
	for _, n := range nodes {
		r.apply(claim{name: n.name}.manifest() + "---\n" + r.podManifest(pod{name: n.name, node: n}, "Always"))
	}
	var times []time.Duration
	for try := range testenv.Rounds(r.t, len(nodes), 10) {
		n := nodes[try%len(nodes)]
		spared := r.awaitWrites(n.other().name)
		before := r.awaitWrites(n.name)
		r.crash(n)
		began := time.Now()
		r.boot(n)
		r.awaitRestart(n.name, before)
		times = append(times, time.Since(began))
		r.t.Logf("try %d: the pod of %s writes %.0f s after the boot", try+1, n.name, times[try].Seconds())
		r.awaitRecovery()
		if s := r.awaitWrites(n.other().name); s.Starts != spared.Starts {
			r.t.Fatalf("the pod of %s has restarted", n.other().name)
		}
	}
	r.t.Logf("from the boot to the first flush: %s", summary(times))
}

// awaitRecovery waits until the next node may fail.
func (r rig) awaitRecovery() {
	r.t.Helper()
	r.awaitHealthy()
	r.awaitDriver()
}

// When a dead node is declared out of service, its pod runs on the other one, with all flushed
// data. The pod goes back and forth, so every second node takes the volume's cairn host with it.
func (r rig) outOfService() {
	const taint = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
	r.kubectl("cordon", clientNode.name)
	r.apply(claim{name: "db"}.manifest() + "---\n" + r.statefulSetManifest(pod{name: "db"}))
	r.awaitRestart("db", workload.State{})
	r.kubectl("uncordon", clientNode.name)
	fromTaint, fromRemoval := map[node][]time.Duration{}, map[node][]time.Duration{}
	for try := range testenv.Rounds(r.t, 1, 10) {
		for _, n := range nodes {
			before := r.awaitWrites("db")
			if host := r.volumeOf("db").Holder; before.Node != n.name || n.host != "" && host != n.host {
				r.t.Fatalf("the pod is on %s and %s serves its volume, want %+v", before.Node, host, n)
			}
			attachment := r.kubectl("get", "volumeattachment", "-o", "name")
			r.crash(n)
			r.awaitNode(n, "Unknown")
			declared := time.Now()
			r.kubectl("taint", "node", n.name, taint)
			detached := r.awaitDeletion(attachment)
			if s := r.awaitRestart("db", before); s.Node != n.other().name {
				r.t.Fatalf("the pod runs on %s", s.Node)
			}
			fromTaint[n], fromRemoval[n] = append(fromTaint[n], time.Since(declared)), append(fromRemoval[n], time.Since(detached))
			r.t.Logf("try %d: the pod of %s writes %.1f s after the taint, and %.1f s after Kubernetes asked to detach its volume",
				try+1, n.name, fromTaint[n][try].Seconds(), fromRemoval[n][try].Seconds())

			r.boot(n)
			r.awaitNode(n, "True")
			r.kubectl("taint", "node", n.name, taint+"-")
			r.awaitRecovery()
		}
	}
	for _, n := range nodes {
		r.t.Logf("%s, with cairn host %q: from the taint to the first flush: %s; from the request to detach: %s",
			n.name, n.host, summary(fromTaint[n]), summary(fromRemoval[n]))
	}
}

// awaitDeletion waits until the deletion of an object has been requested, and returns the time.
func (r rig) awaitDeletion(object string) time.Time {
	r.t.Helper()
	r.await(object+" is being deleted", func() error {
		_, err := r.tryKubectl("wait", object, "--timeout=30s", "--for=jsonpath={.metadata.deletionTimestamp}")
		if err != nil && r.kubectl("get", object, "--ignore-not-found") == "" {
			return nil
		}
		return err
	})
	return time.Now()
}

func summary(times []time.Duration) string {
	s := slices.Sorted(slices.Values(times))
	return fmt.Sprintf("%d tries, least %.1f s, median %.1f s, most %.1f s",
		len(s), s[0].Seconds(), (s[(len(s)-1)/2]+s[len(s)/2]).Seconds()/2, s[len(s)-1].Seconds())
}
