// This file grows a disk of a running libvirt machine.

package libvirt

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// QEMU's NBD client keeps the size that it saw when it was opened, so growing a disk means
// replacing its block nodes. The new nodes must have the old names, because libvirt deletes them by
// name when the disk is detached.
//
//	1 open the volume a second time                    blockdev-add  cairn-N-format
//	2 move the guest's device to that node             qom-set       ALIAS drive
//	3 delete libvirt's nodes and recreate them         blockdev-del, blockdev-add
//	4 move the device back                             qom-set
//	5 delete the node of step 1                        blockdev-del
//	6 tell the guest the new size                      block_resize
//
// If the sequence is interrupted after step 2, the device stays on cairn-N-format and the next
// check resumes at step 3. Switching nodes loses no data, because a flush covers every connection
// to a volume.

type object = map[string]any

// openSeconds limits how long QEMU tries to open a node. Its monitor is blocked meanwhile.
const openSeconds = 4

// block is an entry of QEMU's query-block reply.
type block struct {
	QDev     string `json:"qdev"`
	IOStatus string `json:"io-status"`
	Inserted struct {
		Node   string `json:"node-name"`
		Driver string `json:"drv"`
		RO     bool   `json:"ro"`
		Zeroes string `json:"detect_zeroes"`
		Cache  object `json:"cache"`
		Image  struct {
			Size uint64 `json:"virtual-size"`
		} `json:"image"`
	} `json:"inserted"`
}

func (b *block) failed() bool { return b.IOStatus == "failed" || b.IOStatus == "nospace" }

// findBlock finds a device by its libvirt alias, which is QEMU's name for it or a component of that.
func findBlock(blocks []block, alias string) *block {
	for i := range blocks {
		if alias != "" && strings.Contains("/"+blocks[i].QDev+"/", "/"+alias+"/") {
			return &blocks[i]
		}
	}
	return nil
}

func (m *machine) blocks() (list []block, err error) {
	return list, m.qemu("query-block", nil, &list)
}

// qemu sends a command to the machine's monitor.
func (m *machine) qemu(command string, args object, into any) error {
	ask := object{"execute": command}
	if args != nil {
		ask["arguments"] = args
	}
	b, err := json.Marshal(ask)
	if err != nil {
		return err
	}
	text, err := m.w.l.QEMUDomainMonitorCommand(m.dom, string(b), 0)
	if err != nil {
		return err
	}
	var rep struct {
		Return json.RawMessage `json:"return"`
		Error  *struct {
			Desc string `json:"desc"`
		} `json:"error"`
	}
	if err := json.Unmarshal([]byte(text), &rep); err != nil {
		return status.Errorf(status.Corrupt, "QEMU's reply to %s is not valid JSON: %w", command, err)
	}
	if rep.Error != nil {
		return status.Errorf(status.Invalid, "QEMU rejected %s: %s", command, rep.Error.Desc)
	}
	if into == nil {
		return nil
	}
	return json.Unmarshal(rep.Return, into)
}

// triesGrow is the delay before a failed resize is retried.
const triesGrow = 30 * time.Second

// grow resizes the disks of a running machine whose volumes have grown.
func (m *machine) grow(ctx context.Context, def machineXML, disks []Disk) error {
	if m.sizes == nil {
		m.sizes = map[string]uint64{}
	}
	if time.Since(m.refused) < triesGrow {
		return nil
	}
	var errs []error
	for _, d := range disks {
		soon, cancel := context.WithTimeout(ctx, probeWait)
		x, err := client.Info(soon, d.URI(), nil)
		cancel()
		if err != nil || x.Size <= m.sizes[d.URI()+d.Target] {
			continue // an unavailable volume shows up as an I/O error of the machine
		}
		_, seen, _, err := m.w.l.DomainGetBlockInfo(m.dom, d.Target, 0)
		if err != nil || seen < x.Size { // an error means that some of its nodes are missing
			var driver driverXML
			if driver, err = def.plain(d); err == nil {
				err = m.swap(d, driver.Discard, x.Size)
			}
			if err == nil {
				m.logEvent(ctx, fmt.Sprintf("its disk %s (volume %s) has grown to %s", d.Target, d.Export, ids.FormatSize(x.Size)))
			}
		}
		if err == nil {
			m.sizes[d.URI()+d.Target] = x.Size
		} else {
			m.refused = time.Now()
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// plain returns a disk's driver if its nodes can be replaced. With a format other than raw, the
// guest would see the underlying bytes. With an I/O thread, QEMU 7.2 moves a node into the wrong
// thread after refusing to do so.
func (m machineXML) plain(d Disk) (x driverXML, err error) {
	threaded := false
	for _, c := range m.Controllers {
		threaded = threaded || c.Driver.threaded()
	}
	for _, disk := range m.Disks {
		if disk.Target.Dev == d.Target {
			x = disk.Driver
		}
	}
	x.Discard = cmp.Or(x.Discard, "ignore")
	if x.Type != "raw" {
		return x, status.Errorf(status.Unsupported, "disk %s has the format %q and sees the volume's new size after a restart", d.Target, x.Type)
	}
	if threaded || x.threaded() {
		return x, status.Errorf(status.Unsupported, "disk %s has an I/O thread and sees the volume's new size after a restart", d.Target)
	}
	return x, nil
}

// nodes holds the names of a disk's block nodes.
type nodes struct {
	top, file string // libvirt's nodes; identical if libvirt puts no raw node on top
	between   string // our temporary node, whose name encodes that of top
	moved     bool   // the device is already on the temporary node
}

func nodesOf(now string) (n nodes, ok bool) {
	if rest, ours := strings.CutPrefix(now, "cairn-"); ours {
		now, n.moved = "libvirt-"+rest, true
	}
	rest, ok := strings.CutPrefix(now, "libvirt-")
	n.top, n.file, n.between = now, now, "cairn-"+rest
	if number, layered := strings.CutSuffix(now, "-format"); layered {
		n.file = number + "-storage"
	} else if !strings.HasSuffix(now, "-storage") {
		return n, false
	}
	return n, ok
}

// swap replaces a disk's nodes and tells the guest the new size.
func (m *machine) swap(d Disk, discard string, size uint64) error {
	if strings.HasPrefix(d.Alias, "sata") || strings.HasPrefix(d.Alias, "ide") { // Linux disables such a disk if its size changes
		return status.Errorf(status.Unsupported, "disk %s is a SATA or IDE disk and sees its new size after a restart", d.Target)
	}
	blocks, err := m.blocks()
	if err != nil {
		return err
	}
	b := findBlock(blocks, d.Alias)
	if b == nil {
		return status.Errorf(status.NotFound, "QEMU has no disk %s", d.Alias)
	}
	if drv := b.Inserted.Driver; drv != "raw" && drv != "nbd" {
		return status.Errorf(status.Unsupported, "disk %s uses the %s format inside its volume and sees its new size after a restart", d.Target, drv)
	}
	n, ok := nodesOf(b.Inserted.Node)
	if !ok {
		return status.Errorf(status.Conflict, "disk %s is on node %q, which a libvirt block job is using; it grows when the job ends", d.Target, b.Inserted.Node)
	}
	like := func(driver, node string) object {
		return object{"driver": driver, "node-name": node, "discard": discard, "read-only": b.Inserted.RO, "detect-zeroes": b.Inserted.Zeroes,
			"cache": object{"direct": b.Inserted.Cache["direct"], "no-flush": b.Inserted.Cache["no-flush"]}}
	}
	open := func(node string) error {
		o := like("nbd", node)
		o["server"], o["export"] = object{"type": "unix", "path": d.Socket}, d.Export
		o["reconnect-delay"], o["open-timeout"] = ReconnectSeconds, openSeconds
		return m.qemu("blockdev-add", o, nil)
	}
	move := func(to string) error {
		return m.qemu("qom-set", object{"path": "/machine/peripheral/" + d.Alias, "property": "drive", "value": to}, nil)
	}
	drop := func(names ...string) {
		for _, name := range names {
			_ = m.qemu("blockdev-del", object{"node-name": name}, nil) // either the node does not exist, or the next command reports the problem
		}
	}
	if !n.moved {
		drop(n.between)
		if err := open(n.between); err != nil {
			return err
		}
		if err := move(n.between); err != nil {
			drop(n.between)
			return err
		}
	}
	drop(n.top, n.file)
	if err := open(n.file); err != nil {
		return err
	}
	if n.top != n.file {
		o := like("raw", n.top)
		o["file"] = n.file
		if err := m.qemu("blockdev-add", o, nil); err != nil {
			return err
		}
	}
	if err := move(n.top); err != nil {
		return err
	}
	drop(n.between)
	return m.qemu("block_resize", object{"node-name": n.top, "size": size}, nil)
}
