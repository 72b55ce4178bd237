package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"sync"
	"time"
)

// object has the fields that the attacher reads from a VolumeAttachment, a PersistentVolume or a CSINode.
type object struct {
	Metadata struct {
		Name, ResourceVersion, DeletionTimestamp string
		Finalizers                               []string
		Annotations                              map[string]string
	}
	Spec struct {
		Attacher, NodeName string
		Source             struct{ PersistentVolumeName string }

		AccessModes, MountOptions []string
		VolumeMode                string
		CSI                       struct {
			VolumeHandle, FSType       string
			ReadOnly                   bool
			VolumeAttributes           map[string]string
			ControllerPublishSecretRef *struct{}
		}

		Drivers []struct{ Name, NodeID string }
	}
	Status struct {
		Attached                 bool
		AttachmentMetadata       map[string]string
		AttachError, DetachError *struct{ Message, Time string }
	}
}

func (o *object) deleted() bool { return o.Metadata.DeletionTimestamp != "" }

// cache is a copy of one collection, kept current by a watch. Its objects must not be changed.
type cache struct {
	path    string
	changed func(before, after *object) // one of them may be nil
	listed  chan struct{}

	mu      sync.Mutex
	objects map[string]*object
}

func newCache(path string, changed func(before, after *object)) *cache {
	return &cache{path: path, changed: changed, listed: make(chan struct{}), objects: map[string]*object{}}
}

func (c *cache) get(name string) *object {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.objects[name]
}

func (c *cache) all() map[string]*object {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.objects)
}

func (c *cache) set(name string, o *object) {
	c.mu.Lock()
	before := c.objects[name]
	if c.objects[name] = o; o == nil {
		delete(c.objects, name)
	}
	c.mu.Unlock()
	if before != nil || o != nil {
		c.changed(before, o)
	}
}

// follow lists and watches until ctx ends. Every ten minutes it lists again, which reports all objects
// as changed.
func (c *cache) follow(ctx context.Context, a *api) {
	listed := sync.OnceFunc(func() { close(c.listed) })
	for again := true; again; again = sleep(ctx, time.Second) {
		version, err := c.list(ctx, a)
		if err == nil {
			listed()
			err = c.watch(ctx, a, version)
		}
		if err != io.EOF && ctx.Err() == nil {
			log.Printf("following %s: %v", c.path, err)
		}
	}
}

func (c *cache) list(ctx context.Context, a *api) (version string, err error) {
	var list struct {
		Metadata struct{ ResourceVersion string }
		Items    []*object
	}
	if err := a.call(ctx, http.MethodGet, c.path, nil, &list); err != nil {
		return "", err
	}
	gone := c.all()
	for _, o := range list.Items {
		c.set(o.Metadata.Name, o)
		delete(gone, o.Metadata.Name)
	}
	for name := range gone {
		c.set(name, nil)
	}
	return list.Metadata.ResourceVersion, nil
}

func (c *cache) watch(ctx context.Context, a *api, version string) error {
	body, err := a.stream(ctx, http.MethodGet, c.path+"?watch=true&timeoutSeconds=600&resourceVersion="+version, nil)
	if err != nil {
		return err
	}
	defer body.Close()
	for events := json.NewDecoder(body); ; {
		var event struct {
			Type   string
			Object json.RawMessage
		}
		if err := events.Decode(&event); err != nil {
			return err
		}
		var o object
		if event.Type == "ERROR" || json.Unmarshal(event.Object, &o) != nil {
			return fmt.Errorf("the watch ended with %s", event.Object)
		}
		if event.Type == "DELETED" {
			c.set(o.Metadata.Name, nil)
		} else {
			c.set(o.Metadata.Name, &o)
		}
	}
}
