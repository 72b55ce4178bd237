// This file reports the faults that the driver works around, as Kubernetes events. `cairn status` does
// not know the driver, and the volume health of CSI is an alpha feature.

package csi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/status"
)

// The kinds of faults: an event's reason, and the start of its message. $name stands for a volume or a node.
const (
	noteSweep      = "CleanupFailed: cannot remove the volumes and snapshots that nothing needs"
	noteWatch      = "NodeWatchFailed: cannot watch the nodes, so the failover of a pod may take 20 seconds longer"
	noteLostPods   = "PodDeletionFailed: could not delete the pods of node $name, which was out of service"
	noteTopology   = "TopologyIncomplete: the node's topology has no host and no zone"
	noteNoService  = "DeviceServiceUnreachable: cannot list the node's devices"
	noteService    = "DeviceServiceFault: the device service works around faults"
	noteRelease    = "DeviceReleaseFailed: cannot check or release the device of volume $name"
	noteLate       = "OperationFailed: an operation on volume $name failed after its call had ended"
	noteRepaired   = "FileSystemRepaired: the file system of volume $name was repaired"
	noteRemounted  = "FileSystemRemounted: the file system of volume $name had to be mounted again"
	noteNotGrown   = "FileSystemNotGrown: the file system of volume $name may be smaller than the volume"
	noteUnreadable = "VolumeUnreadable: the first block of volume $name was unreadable"
)

// errInLog stands for an error that may quote the names of a user's files. More people can read events than the log.
var errInLog = errors.New("the driver's log has the details")

// about names the fault of a volume.
func about(kind string, volume uint64) retry.Work {
	return retry.Work{Kind: kind, Name: fmt.Sprint(volume)}
}

const (
	eventsEvery     = 10 * time.Second // between two looks at the faults
	changedEventGap = 5 * time.Minute  // before another event for a fault whose error has changed
	sameEventGap    = 30 * time.Minute // before an event is repeated; Kubernetes deletes it after an hour
	maxEventChars   = 1000
)

// events creates an event for each fault, and repeats it while the fault is listed.
type events struct {
	api    kubernetesAPI
	faults *retry.Set
	node   string // the subject of the events; "": the CSIDriver object
	sent   map[retry.Work]sentEvent
}

type sentEvent struct {
	message string
	at      time.Time
}

// reportFaults creates events until ctx ends.
func (d *driver) reportFaults(ctx context.Context) {
	e := &events{api: serviceAccountDir, faults: d.faults, node: d.cfg.Node}
	for failed := false; linux.Sleep(ctx, eventsEvery) == nil; {
		err := e.send(ctx, time.Now())
		if err != nil && !failed && ctx.Err() == nil {
			d.cfg.Log.Warn("cannot report faults as events", "err", err)
		}
		failed = err != nil
	}
}

// send creates the events that are due. After an error, it leaves the rest to the next call.
func (e *events) send(ctx context.Context, now time.Time) (err error) {
	sent := map[retry.Work]sentEvent{}
	for _, f := range e.faults.Failures() {
		reason, what, _ := strings.Cut(strings.ReplaceAll(f.Kind, "$name", f.Name), ": ")
		message := fmt.Sprintf("%s (first at %s): %.*s", what, f.Since.UTC().Format(time.RFC3339), maxEventChars, strings.ReplaceAll(status.Plain(f.Err), "\n", "; "))
		last := e.sent[f.Work]
		if age := now.Sub(last.at); err == nil && (age >= sameEventGap || age >= changedEventGap && message != last.message) {
			if err = e.create(ctx, reason, message, now); err == nil {
				last = sentEvent{message, now}
			}
		}
		sent[f.Work] = last
	}
	e.sent = sent
	return err
}

// create creates a warning. Kubernetes keeps those of objects without a namespace in "default".
func (e *events) create(ctx context.Context, reason, message string, now time.Time) error {
	type object = map[string]any
	subject := object{"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "name": Name}
	if e.node != "" { // like kubelet, with the name as the UID, by which `kubectl describe node` finds it
		subject = object{"apiVersion": "v1", "kind": "Node", "name": e.node, "uid": e.node}
	}
	at := now.UTC().Format(time.RFC3339)
	body, err := json.Marshal(object{"metadata": object{"generateName": "cairn-csi-"}, "involvedObject": subject, "source": object{"component": Name, "host": e.node},
		"type": "Warning", "reason": reason, "message": message, "firstTimestamp": at, "lastTimestamp": at, "count": 1})
	if err != nil {
		return err
	}
	return e.api.call(ctx, http.MethodPost, "/namespaces/default/events", body, &struct{}{})
}
