// This file replaces a disk's block nodes, to grow the disk online or to reconnect it.

package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// Growing a disk online and replacing a dead connection use the same sequence, because an NBD node
// keeps the size it was opened with and never reconnects once it has given up:
//
//	1 find the device's nodes                 query-block, query-named-block-nodes
//	2 open the export a second time           blockdev-add  diskN-nbdG+1
//	3 check that the server has the new size
//	4 put a raw node on top                   blockdev-add  diskN-rawG+1
//	5 move the guest's device to that node    qom-set       vdN drive
//	6 tell the guest the new size             block_resize  diskN-rawG+1
//	7 delete the old nodes                    blockdev-del
//
// Step 5 could instead use blockdev-reopen on a single permanent raw node, but that flushes the old
// connection first and fails if it is dead. Skipping that flush is safe: a flush on a cairn export
// covers every connection (multi-conn), so the guest's next flush covers the writes sent over the
// old one.
//
// The exception is a running guest whose disks use the I/O thread. Its nodes move between threads
// whenever its driver starts or stops, and QEMU aborts if qom-set finds the two nodes in different
// threads. Such a guest keeps its raw node, and blockdev-reopen takes the place of steps 4 and 5. A
// dead connection pauses the guest, which returns its nodes to the main thread.
//
// A node in use cannot be deleted, so step 7 deletes what it can. If a crash of the host process
// interrupts the sequence, the next sequence cleans up.

const (
	// openSec limits step 2, in seconds. QEMU's monitor is blocked meanwhile, and a server that
	// accepts the connection but stays silent would block it indefinitely. (The yank command does
	// not affect a node that is being opened.)
	openSec = 4
	// replaceTimeout bounds the sequence.
	replaceTimeout = 15 * time.Second
)

// Grow tells the guest that the disk in the given slot now has sizeBytes. The disk's server must
// already export that size. The current size is accepted, and a smaller one is an error.
func (m *Machine) Grow(ctx context.Context, disk int, sizeBytes uint64) error {
	if d, err := m.diskIn(disk); err != nil {
		return err
	} else if d.SATA { // Linux takes a SATA disk with another size for another disk, and disables it
		return status.Errorf(status.Unsupported, "VM %s gets the new size of SATA disk %s at its next start", m.spec.Name, d.Name)
	}
	if sizeBytes == 0 || sizeBytes%512 != 0 {
		return status.Errorf(status.Invalid, "disk %d of VM %s: size %d is not a multiple of 512 bytes", disk, m.spec.Name, sizeBytes)
	}
	m.ops.Lock()
	defer m.ops.Unlock()
	if err := m.settled(); err != nil {
		return err
	}
	return m.replaceNode(ctx, disk, sizeBytes)
}

// SizeBytes returns a disk's size as the guest sees it.
func (m *Machine) SizeBytes(ctx context.Context, disk int) (uint64, error) {
	_, size, err := m.topNode(ctx, disk)
	return size, err
}

// topNode returns the node that backs a disk's device, and its size.
func (m *Machine) topNode(ctx context.Context, disk int) (name string, sizeBytes uint64, err error) {
	var list []struct {
		QDev     string `json:"qdev"`
		Inserted struct {
			Node  string `json:"node-name"`
			Image struct {
				Size uint64 `json:"virtual-size"`
			} `json:"image"`
		} `json:"inserted"`
	}
	if err := m.do(ctx, "query-block", nil, &list); err != nil {
		return "", 0, err
	}
	for _, d := range list {
		if isDeviceOf(d.QDev, disk) {
			return d.Inserted.Node, d.Inserted.Image.Size, nil
		}
	}
	return "", 0, status.Errorf(status.NotFound, "VM %s has no disk %d", m.spec.Name, disk)
}

// isDeviceOf reports whether QEMU means a disk's device by name: its ID for a SATA device, and
// /machine/peripheral/ID/… for a virtio one.
func isDeviceOf(name string, disk int) bool {
	return strings.Contains("/"+name+"/", "/"+qdevOf(disk)+"/")
}

// replaceNode runs the sequence; a sizeBytes of 0 keeps the size. The caller must hold m.ops.
func (m *Machine) replaceNode(ctx context.Context, disk int, sizeBytes uint64) error {
	ctx, cancel := context.WithTimeout(ctx, replaceTimeout)
	defer cancel()
	now, err := m.SizeBytes(ctx, disk)
	if err != nil {
		return err
	}
	nodes, err := m.blockNodes(ctx)
	if err != nil {
		return err
	}
	if sizeBytes == now {
		return nil // already done
	}
	sizeBytes = cmp.Or(sizeBytes, now)
	if sizeBytes < now {
		return status.Errorf(status.Invalid, "disk %d of VM %s has %d bytes; a running guest's disk cannot shrink to %d", disk, m.spec.Name, now, sizeBytes)
	}
	gen := nextGen(nodes, disk)
	raw, err := m.moveTo(ctx, disk, gen, sizeBytes)
	if err != nil {
		return errors.Join(err, m.dropNodes(rawNode(disk, gen), nbdNode(disk, gen)))
	}
	if sizeBytes != now {
		if err := m.do(ctx, "block_resize", object{"node-name": raw, "size": sizeBytes}, nil); err != nil {
			return err
		}
	}
	return m.dropNodes(oldNodes(nodes, disk)...)
}

// moveTo performs steps 2 to 5, and returns the disk's raw node. After an error the disk still uses
// its old nodes.
func (m *Machine) moveTo(ctx context.Context, disk, gen int, sizeBytes uint64) (raw string, err error) {
	d, err := m.diskIn(disk)
	if err != nil {
		return "", err
	}
	server, err := parseURI(d.URI)
	if err != nil {
		return "", err
	}
	nbd, raw := nbdNode(disk, gen), rawNode(disk, gen)
	connection, _ := d.nodes(gen, server, openSec)
	if err := m.do(ctx, "blockdev-add", connection, nil); err != nil {
		return "", err
	}
	nodes, err := m.blockNodes(ctx)
	if err != nil {
		return "", err
	}
	if nodes[nbd] < sizeBytes {
		return "", status.Errorf(status.Conflict, "disk %d of VM %s: its server exports %d bytes, not %d; grow the volume first", disk, m.spec.Name, nodes[nbd], sizeBytes)
	}
	var guest struct {
		Running bool `json:"running"` // if it is not, it stays so while the caller holds m.ops
	}
	if err := m.do(ctx, "query-status", nil, &guest); err != nil {
		return "", err
	}
	if guest.Running && m.spec.Layout.fixed() {
		if raw, _, err = m.topNode(ctx, disk); err != nil {
			return "", err
		}
		return raw, m.do(ctx, "blockdev-reopen", object{"options": []object{rawBlockdev(raw, nbd)}}, nil)
	}
	if err := m.do(ctx, "blockdev-add", rawBlockdev(raw, nbd), nil); err != nil {
		return "", err
	}
	return raw, m.do(ctx, "qom-set", object{"path": qdevOf(disk), "property": "drive", "value": raw}, nil)
}

// dropNodes deletes block nodes, skipping those in use.
func (m *Machine) dropNodes(nodes ...string) error {
	// Long enough to outlast a blocked step 2.
	ctx, cancel := context.WithTimeout(m.ctx, 2*openSec*time.Second)
	defer cancel()
	var failed error
	for _, n := range nodes {
		err := m.do(ctx, "blockdev-del", object{"node-name": n}, nil)
		// status.Invalid means that the node is in use or was never opened, which is harmless.
		if err != nil && !errors.Is(err, status.Invalid) {
			failed = errors.Join(failed, fmt.Errorf("delete block node %s: %w", n, err))
		}
	}
	return failed
}

// oldNodes lists a disk's nodes, upper ones first because they keep the lower ones in use.
func oldNodes(nodes map[string]uint64, disk int) []string {
	var raws, nbds []string
	for n := range nodes {
		switch {
		case strings.HasPrefix(n, rawPrefix(disk)):
			raws = append(raws, n)
		case strings.HasPrefix(n, nbdPrefix(disk)):
			nbds = append(nbds, n)
		}
	}
	return append(raws, nbds...)
}

// blockNodes returns the size of every block node by name.
func (m *Machine) blockNodes(ctx context.Context) (map[string]uint64, error) {
	var list []struct {
		Name  string `json:"node-name"`
		Image struct {
			Size uint64 `json:"virtual-size"`
		} `json:"image"`
	}
	if err := m.do(ctx, "query-named-block-nodes", object{"flat": true}, &list); err != nil {
		return nil, err
	}
	nodes := map[string]uint64{}
	for _, n := range list {
		nodes[n.Name] = n.Image.Size
	}
	return nodes, nil
}

// nextGen returns a generation higher than that of all the disk's existing nodes.
func nextGen(nodes map[string]uint64, disk int) int {
	next := 0
	for n := range nodes {
		for _, prefix := range []string{rawPrefix(disk), nbdPrefix(disk)} {
			g, ok := strings.CutPrefix(n, prefix)
			if !ok {
				continue
			}
			if gen, err := strconv.Atoi(g); err == nil && gen >= next {
				next = gen + 1
			}
		}
	}
	return next
}
