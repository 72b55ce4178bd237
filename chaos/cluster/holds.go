// This file keeps a node down for as long as any fault needs that.

package cluster

import (
	"path/filepath"
	"sync"

	"github.com/cairnstore/cairn/internal/together"
)

// holds has the reasons for each node's hold file.
type holds struct {
	mu     sync.Mutex
	byName map[string]hold
}

type hold struct {
	asked  bool // by Hold
	faults int
}

// Hold prevents a node from being restarted when it dies.
func (c *Cluster) Hold(name string) error {
	return c.changeHold(name, func(h *hold) { h.asked = true })
}

// Release ends a Hold. The node stays down while another fault needs that.
func (c *Cluster) Release(name string) error {
	return c.changeHold(name, func(h *hold) { h.asked = false })
}

// holdFor holds nodes for one fault. release must be called after an error too.
func (c *Cluster) holdFor(names ...string) (release func() error, err error) {
	add := func(n int) error {
		return together.Do(names, func(name string) error { return c.changeHold(name, func(h *hold) { h.faults += n }) })
	}
	return sync.OnceValue(func() error { return add(-1) }), add(1)
}

func (c *Cluster) changeHold(name string, change func(*hold)) error {
	c.holds.mu.Lock()
	defer c.holds.mu.Unlock()
	if c.holds.byName == nil {
		c.holds.byName = map[string]hold{}
	}
	h := c.holds.byName[name]
	if h.faults == 0 { // another program may have created or removed the file
		h.asked = exists(filepath.Join(c.run(), name+".hold"))
	}
	change(&h)
	if c.holds.byName[name] = h; h == (hold{}) {
		return c.nodes().Release(name)
	}
	return c.nodes().Hold(name)
}
