// This file speeds up the failover of the pods of a node that has been declared out of service.
//
// Kubernetes detaches a volume from such a node, and replaces a StatefulSet's pod, only when the old pod
// is gone. Its garbage collector deletes the terminating pods of these nodes every 20 seconds. The
// controller deletes those with its volumes at once, under the same conditions. It does not mark them
// as failed, so a Job that waits for that still waits for the garbage collector.

package csi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	outOfServiceTaint = "node.kubernetes.io/out-of-service"
	nodeWatchSpan     = 10 * time.Minute // after which a watch is renewed, in case its connection is dead
	nodeWatchPause    = 10 * time.Second // after a watch has failed
	clearRounds       = 30               // after which the garbage collector has had its turn
)

// lostPods deletes the pods that hold the driver's volumes on nodes that are out of service.
type lostPods struct {
	api    kubernetesAPI
	log    *slog.Logger
	faults *retry.Set
	every  time.Duration // between two looks at such a node's pods

	clearing sync.Map // the names of the nodes that a goroutine is clearing
	wg       sync.WaitGroup
}

// holdsLostVolumes reports whether a node is down and out of service, and has one of the driver's volumes.
func (n nodeObject) holdsLostVolumes() bool {
	var tainted, ready, holds bool
	for _, t := range n.Spec.Taints {
		tainted = tainted || t.Key == outOfServiceTaint
	}
	for _, c := range n.Status.Conditions {
		ready = ready || c.Type == "Ready" && c.Status == "True"
	}
	for _, v := range n.Status.VolumesAttached {
		holds = holds || strings.HasPrefix(v.Name, "kubernetes.io/csi/"+Name+"^")
	}
	return tainted && !ready && holds
}

// run watches the nodes until ctx ends.
func (l *lostPods) run(ctx context.Context) {
	defer l.wg.Wait()
	for pause := l.every; ctx.Err() == nil; pause = l.every {
		if err := l.watch(ctx); err != nil && ctx.Err() == nil {
			l.log.Warn("cannot watch the nodes, so the failover of a pod may take 20 seconds longer", "err", err)
			l.faults.Note(retry.Work{Kind: noteWatch}, err)
			pause = nodeWatchPause
		}
		_ = linux.Sleep(ctx, pause) // the loop ends with ctx
	}
}

// watch follows one stream of changes, which begins with all existing nodes.
func (l *lostPods) watch(ctx context.Context) (err error) {
	watching, cancel := context.WithTimeout(ctx, nodeWatchSpan+apiWait)
	defer cancel()
	changes, err := l.api.open(watching, http.MethodGet, fmt.Sprintf("/nodes?watch=true&timeoutSeconds=%.0f", nodeWatchSpan.Seconds()), nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, changes.Close()) }()
	l.faults.Note(retry.Work{Kind: noteWatch}, nil)
	for decoder := json.NewDecoder(changes); ; {
		var change struct{ Object json.RawMessage }
		if err := decoder.Decode(&change); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		var n nodeObject
		if json.Unmarshal(change.Object, &n) != nil || !n.holdsLostVolumes() { // an error, which is no node, ends the stream
			continue
		}
		if _, already := l.clearing.LoadOrStore(n.Metadata.Name, true); !already {
			l.wg.Go(func() { l.clear(ctx, n.Metadata.Name) })
		}
	}
}

// clear deletes a node's pods as they start to terminate, until its volumes are detached or it is back.
// After an error, or clearRounds, it leaves the rest to Kubernetes.
func (l *lostPods) clear(ctx context.Context, node string) {
	defer l.clearing.Delete(node)
	for range clearRounds {
		lost, err := l.deletePods(ctx, node)
		if err != nil && ctx.Err() == nil {
			l.log.Warn("cannot delete the pods of a node that is out of service", "node", node, "err", err)
			l.faults.Remember(retry.Work{Kind: noteLostPods, Name: node}, err)
		}
		if err != nil || !lost || linux.Sleep(ctx, l.every) != nil {
			return
		}
	}
}

// podObject is what the driver reads of a Pod.
type podObject struct {
	Metadata struct {
		Namespace, Name, UID       string
		DeletionGracePeriodSeconds int64 // above 0 while it terminates; then only finalizers keep it
	}
	Spec struct {
		Volumes []struct {
			Name                  string
			PersistentVolumeClaim struct{ ClaimName string }
			Ephemeral             *struct{}
		}
	}
}

// deletePods deletes a node's terminating pods with the driver's volumes, if the node is still lost.
func (l *lostPods) deletePods(ctx context.Context, node string) (lost bool, err error) {
	var pods struct{ Items []podObject }
	if err := l.api.get(ctx, "/pods?resourceVersion=0&fieldSelector="+url.QueryEscape("spec.nodeName="+node), &pods); err != nil {
		return false, err
	}
	n, err := l.api.node(ctx, node) // after the pods, and not from the watch, which may lag
	if err != nil || !n.holdsLostVolumes() {
		return false, ignoreGone(err)
	}
	for _, p := range pods.Items {
		m := p.Metadata
		if m.DeletionGracePeriodSeconds == 0 {
			continue
		}
		ours, err := l.usesDriver(ctx, p)
		if ours {
			l.log.Info("deleting a pod of a node that is out of service", "node", node, "pod", m.Namespace+"/"+m.Name)
			options := fmt.Appendf(nil, `{"gracePeriodSeconds": 0, "preconditions": {"uid": %q}}`, m.UID) // its successor may have its name
			err = l.api.call(ctx, http.MethodDelete, "/namespaces/"+m.Namespace+"/pods/"+m.Name, options, &struct{}{})
		}
		if err := ignoreGone(err); err != nil {
			return true, err
		}
	}
	return true, nil
}

// usesDriver reports whether a pod has a claim that is bound to one of the driver's volumes.
func (l *lostPods) usesDriver(ctx context.Context, p podObject) (bool, error) {
	for _, v := range p.Spec.Volumes {
		name := v.PersistentVolumeClaim.ClaimName
		if v.Ephemeral != nil {
			name = p.Metadata.Name + "-" + v.Name
		}
		if name == "" {
			continue
		}
		var claim struct{ Spec struct{ VolumeName string } }
		var volume struct {
			Spec struct{ CSI struct{ Driver string } }
		}
		err := l.api.get(ctx, "/namespaces/"+p.Metadata.Namespace+"/persistentvolumeclaims/"+url.PathEscape(name), &claim)
		if err == nil && claim.Spec.VolumeName != "" {
			err = l.api.get(ctx, "/persistentvolumes/"+url.PathEscape(claim.Spec.VolumeName), &volume)
		}
		if err := ignoreGone(err); err != nil || volume.Spec.CSI.Driver == Name {
			return err == nil, err
		}
	}
	return false, nil
}

// ignoreGone drops the error for an object that has been deleted or replaced.
func ignoreGone(err error) error {
	if k := status.Of(err); k == status.NotFound || k == status.Conflict {
		return nil
	}
	return err
}
