// Package libvirt lets machines that libvirt keeps use volumes as disks.
//
// Duty: a disk's XML; a watcher beside libvirtd, which lets machines go on that an I/O
// error of a volume has stopped, and shows them that a volume has grown; the answers to
// libvirt's hooks. Layer: F4. It starts and stops no machine, moves none, and decides
// nothing about a volume: what it needs of cairn is an interface.
//
//	disk     a disk in libvirt's words
//	domain   one of cairn's VMs in them
//	decide   what is to be done for one machine: no I/O
//	watch    the connection to libvirtd, and who is looked at when
//	look     one machine: asks, has it decided, does it
//	swap     a disk's nodes in QEMU are replaced under the machine
//	hook     attach, arm and detach at libvirt's word
package libvirt

import (
	"encoding/xml"
	"fmt"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
)

// Version is libvirt's, as it counts itself: 9.2.0 is 9002000. 0: unknown.
type Version uint64

// knowsReconnect is the first version that hands a reconnect-delay to QEMU. Older ones
// drop it without a word, and their schema refuses it.
const knowsReconnect Version = 9_002_000

// ReconnectSeconds is how long QEMU waits for a gateway that is gone before it gives its
// guest an error: longer than a restart, shorter than a person's patience.
const ReconnectSeconds = 60

// ParseVersion reads MAJOR.MINOR[.MICRO].
func ParseVersion(s string) (Version, error) {
	var v Version
	parts := strings.Split(s, ".")
	for i := range 3 {
		n := uint64(0)
		if i < len(parts) {
			var err error
			if n, err = strconv.ParseUint(parts[i], 10, 10); err != nil || n > 999 {
				return 0, status.Errorf(status.Invalid, "%q is no version of libvirt: write it as in 9.0.0", s)
			}
		}
		v = v*1000 + Version(n)
	}
	if len(parts) < 2 || len(parts) > 3 {
		return 0, status.Errorf(status.Invalid, "%q is no version of libvirt: write it as in 9.0.0", s)
	}
	return v, nil
}

func (v Version) String() string {
	return fmt.Sprintf("%d.%d.%d", v/1_000_000, v/1000%1000, v%1000)
}

// Disk is a disk of a machine whose data comes from a unix socket by NBD.
type Disk struct {
	Export string // the volume
	Socket string
	Target string // vda
	Alias  string // of its device in QEMU; of running machines only
}

// URI is where the disk is.
func (d Disk) URI() string { return nbd.UnixURI(d.Export, d.Socket) }

// buses are those of a target's name.
var buses = map[string]string{"vd": "virtio", "sd": "scsi"}

// XML is the disk for a libvirt of a version. An I/O error stops the machine and does not
// reach its guest, which would set its file system read-only.
func (d Disk) XML(v Version) (string, error) { return d.element(v, "disk", "") }

// element is XML for any kind of device, with more lines at its end.
func (d Disk) element(v Version, device, more string) (string, error) {
	bus := ""
	if len(d.Target) == 3 && d.Target[2] >= 'a' && d.Target[2] <= 'z' {
		bus = buses[d.Target[:2]]
	}
	if bus == "" {
		return "", status.Errorf(status.Invalid, "%q is no disk's name: write vda to vdz (virtio), or sda to sdz (SCSI)", d.Target)
	}
	reconnect := ""
	if v >= knowsReconnect {
		reconnect = fmt.Sprintf("    <reconnect delay='%d'/>\n", ReconnectSeconds)
	}
	return fmt.Sprintf(`<disk type='network' device='%s'>
  <driver name='qemu' type='raw' cache='none' discard='unmap' error_policy='stop' rerror_policy='stop'/>
  <source protocol='nbd' name='%s'>
    <host transport='unix' socket='%s'/>
%s  </source>
  <target dev='%s' bus='%s'/>
%s</disk>`, device, attribute(d.Export), attribute(d.Socket), reconnect, d.Target, bus, more), nil
}

// attribute is a value between single quotes.
func attribute(s string) string {
	var b strings.Builder
	_ = xml.EscapeText(&b, []byte(s)) // a Builder takes everything
	return b.String()
}

// machineXML is the part of a machine's definition that is read here.
type machineXML struct {
	Name        string    `xml:"name"`
	Disks       []diskXML `xml:"devices>disk"`
	Controllers []struct {
		Driver driverXML `xml:"driver"`
	} `xml:"devices>controller"`
}

type driverXML struct {
	Type      string     `xml:"type,attr"`
	Discard   string     `xml:"discard,attr"`
	IOThread  string     `xml:"iothread,attr"`
	IOThreads []struct{} `xml:"iothreads"`
}

func (d driverXML) threaded() bool { return d.IOThread != "" || len(d.IOThreads) > 0 }

type diskXML struct {
	Driver driverXML `xml:"driver"`
	Source struct {
		Protocol string `xml:"protocol,attr"`
		Name     string `xml:"name,attr"`
		Hosts    []struct {
			Transport string `xml:"transport,attr"`
			Socket    string `xml:"socket,attr"`
		} `xml:"host"`
	} `xml:"source"`
	Target struct {
		Dev string `xml:"dev,attr"`
	} `xml:"target"`
	Alias struct {
		Name string `xml:"name,attr"`
	} `xml:"alias"`
}

// readMachine reads a definition as libvirt gives it to its clients and hooks.
func readMachine(text string) (m machineXML, err error) {
	if err := xml.Unmarshal([]byte(text), &m); err != nil {
		return m, status.Errorf(status.Invalid, "this is no machine of libvirt's: %w", err)
	}
	return m, nil
}

// disksOn are the disks that come from a socket, by their place in the definition.
func (m machineXML) disksOn(socket string) (disks []Disk) {
	for _, d := range m.Disks {
		if s := d.Source; s.Protocol == "nbd" && len(s.Hosts) == 1 && s.Hosts[0].Transport == "unix" && s.Hosts[0].Socket == socket {
			disks = append(disks, Disk{Export: s.Name, Socket: socket, Target: d.Target.Dev, Alias: d.Alias.Name})
		}
	}
	return disks
}
