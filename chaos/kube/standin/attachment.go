package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"reflect"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
)

// nodeAnnotation keeps the driver's id of the node, for a detach after the node is gone.
const nodeAnnotation = "csi.alpha.kubernetes.io/node-id"

// onlyErrorsDiffer recognizes the attacher's own report of a failure, which must not shorten the delay.
func onlyErrorsDiffer(before, after object) bool {
	if reflect.DeepEqual(before.Status, after.Status) {
		return false
	}
	after.Metadata.ResourceVersion = before.Metadata.ResourceVersion
	after.Status.AttachError, after.Status.DetachError = before.Status.AttachError, before.Status.DetachError
	return reflect.DeepEqual(before, after)
}

func (a *attacher) syncAttachment(ctx context.Context, name string) error {
	va := a.attachments.get(name)
	if va == nil || va.Spec.Attacher != a.driver {
		return nil
	}
	path := a.attachments.path + "/" + name
	failed := func(field string, err error) error {
		report := fields{"message": err.Error(), "time": time.Now().UTC().Format(time.RFC3339)}
		return errors.Join(err, a.api.patch(ctx, path+"/status", fields{"status": fields{field: report}}))
	}
	_, forced := a.forced.LoadAndDelete(name)
	switch {
	case !va.deleted() && (forced || !va.Status.Attached):
		published, err := a.attach(ctx, path, va)
		if err != nil {
			return failed("attachError", err)
		}
		metadata := fields{}
		for key := range va.Status.AttachmentMetadata {
			metadata[key] = nil
		}
		for key, value := range published {
			metadata[key] = value
		}
		return a.api.patch(ctx, path+"/status", fields{"status": fields{"attached": true, "attachmentMetadata": metadata, "attachError": nil}})
	case va.deleted() && (forced || slices.Contains(va.Metadata.Finalizers, a.finalizer)):
		if err := a.detach(ctx, path, va); err != nil {
			return failed("detachError", err)
		}
	}
	return nil
}

// attach sets the finalizers of the volume and of the attachment before it calls the driver.
func (a *attacher) attach(ctx context.Context, path string, va *object) (map[string]string, error) {
	pv, err := a.volumeOf(va)
	if err != nil {
		return nil, err
	}
	if pv.deleted() {
		return nil, fmt.Errorf("PersistentVolume %s is being deleted", pv.Metadata.Name)
	}
	if !slices.Contains(pv.Metadata.Finalizers, a.finalizer) {
		patch := []fields{{"op": "add", "path": "/metadata/finalizers/-", "value": a.finalizer}}
		if len(pv.Metadata.Finalizers) == 0 {
			patch = []fields{{"op": "test", "path": "/metadata/finalizers", "value": nil}, {"op": "add", "path": "/metadata/finalizers", "value": []string{a.finalizer}}}
		}
		if err := a.api.patch(ctx, a.volumes.path+"/"+pv.Metadata.Name, patch); err != nil {
			return nil, err
		}
	}
	capability, err := a.capabilityOf(pv)
	if err != nil {
		return nil, err
	}
	node := a.nodeID(va)
	if node == "" {
		return nil, fmt.Errorf("the driver is not registered on node %s", va.Spec.NodeName)
	}
	changes := fields{}
	if !slices.Contains(va.Metadata.Finalizers, a.finalizer) {
		changes["finalizers"] = append(slices.Clone(va.Metadata.Finalizers), a.finalizer)
	}
	if va.Metadata.Annotations[nodeAnnotation] != node {
		changes["annotations"] = fields{nodeAnnotation: node}
	}
	if len(changes) > 0 {
		if err := a.api.patch(ctx, path, fields{"metadata": changes}); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	log.Printf("%s: publishing %s on %s", va.Metadata.Name, pv.Spec.CSI.VolumeHandle, node)
	answer, err := a.controller.ControllerPublishVolume(ctx, &csi.ControllerPublishVolumeRequest{
		VolumeId: pv.Spec.CSI.VolumeHandle, NodeId: node, VolumeCapability: capability, VolumeContext: pv.Spec.CSI.VolumeAttributes,
		Readonly: pv.Spec.CSI.ReadOnly && a.capabilities[csi.ControllerServiceCapability_RPC_PUBLISH_READONLY],
	})
	return answer.GetPublishContext(), err
}

// detach calls the driver, removes the finalizer, and then updates the status if the object still exists.
// Every error of the driver is a failure, also NotFound.
func (a *attacher) detach(ctx context.Context, path string, va *object) error {
	pv, err := a.volumeOf(va)
	if err != nil {
		return err
	}
	node := a.lastNodeID(va)
	if node == "" {
		return fmt.Errorf("the driver's id of node %s is unknown", va.Spec.NodeName)
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	log.Printf("%s: unpublishing %s from %s", va.Metadata.Name, pv.Spec.CSI.VolumeHandle, node)
	_, err = a.controller.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: pv.Spec.CSI.VolumeHandle, NodeId: node})
	if err != nil {
		return err
	}
	if i := slices.Index(va.Metadata.Finalizers, a.finalizer); i >= 0 {
		rest := slices.Delete(slices.Clone(va.Metadata.Finalizers), i, i+1)
		if err := a.api.patch(ctx, path, fields{"metadata": fields{"finalizers": rest}}); err != nil {
			return err
		}
	}
	err = a.api.patch(ctx, path+"/status", fields{"status": fields{"attached": false, "attachmentMetadata": nil, "detachError": nil}})
	if errors.Is(err, errNotFound) {
		return nil
	}
	return err
}

// releaseVolume removes the finalizer from a deleted volume that has no attachment left.
func (a *attacher) releaseVolume(ctx context.Context, name string) error {
	pv := a.volumes.get(name)
	if pv == nil || !pv.deleted() || !slices.Contains(pv.Metadata.Finalizers, a.finalizer) {
		return nil
	}
	for _, va := range a.attachments.all() {
		if va.Spec.Source.PersistentVolumeName == name {
			return nil
		}
	}
	at := fmt.Sprint("/metadata/finalizers/", slices.Index(pv.Metadata.Finalizers, a.finalizer))
	return a.api.patch(ctx, a.volumes.path+"/"+name, []fields{{"op": "test", "path": at, "value": a.finalizer}, {"op": "remove", "path": at}})
}

func (a *attacher) volumeOf(va *object) (*object, error) {
	pv := a.volumes.get(va.Spec.Source.PersistentVolumeName)
	switch {
	case pv == nil:
		return nil, fmt.Errorf("there is no PersistentVolume %q", va.Spec.Source.PersistentVolumeName)
	case pv.Spec.CSI.ControllerPublishSecretRef != nil:
		return nil, errors.New("the stand-in does not pass secrets")
	}
	return pv, nil
}

// nodeID returns the id under which the driver is registered on the attachment's node, or "".
func (a *attacher) nodeID(va *object) string {
	if node := a.nodes.get(va.Spec.NodeName); node != nil {
		for _, d := range node.Spec.Drivers {
			if d.Name == a.driver {
				return d.NodeID
			}
		}
	}
	return ""
}

// lastNodeID prefers the node's current id to the one with which the volume was published.
func (a *attacher) lastNodeID(va *object) string {
	return cmp.Or(a.nodeID(va), va.Metadata.Annotations[nodeAnnotation])
}

func (a *attacher) capabilityOf(pv *object) (*csi.VolumeCapability, error) {
	onePod, oneNode := csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER, csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER
	if a.capabilities[csi.ControllerServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER] {
		onePod, oneNode = csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER, csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER
	}
	modes := slices.Compact(slices.Sorted(slices.Values(pv.Spec.AccessModes)))
	var mode csi.VolumeCapability_AccessMode_Mode
	if slices.Contains(modes, "ReadWriteMany") {
		mode = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
	} else if len(modes) == 1 {
		mode = map[string]csi.VolumeCapability_AccessMode_Mode{
			"ReadWriteOncePod": onePod, "ReadWriteOnce": oneNode, "ReadOnlyMany": csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY,
		}[modes[0]]
	}
	if mode == csi.VolumeCapability_AccessMode_UNKNOWN {
		return nil, fmt.Errorf("CSI has no access mode for %v", modes)
	}
	c := &csi.VolumeCapability{AccessMode: &csi.VolumeCapability_AccessMode{Mode: mode}}
	if pv.Spec.VolumeMode == "Block" {
		c.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
	} else {
		c.AccessType = &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{
			FsType: cmp.Or(pv.Spec.CSI.FSType, a.defaultFSType), MountFlags: pv.Spec.MountOptions,
		}}
	}
	return c, nil
}
