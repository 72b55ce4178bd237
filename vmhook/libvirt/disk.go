// Package libvirt lets machines that libvirt manages use cairn volumes as disks.
//
// Disk and Domain generate libvirt XML. Watch runs alongside libvirtd, resumes machines that were
// paused by an I/O error on a volume, and notifies them when a volume has grown. Hook attaches,
// arms and detaches volumes when libvirt calls its QEMU hook. The package does not start, stop or
// migrate machines, and it reaches the cluster only through the Gateway and Cluster interfaces.
package libvirt

import (
	"encoding/xml"
	"fmt"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
)

// Version is a libvirt version in libvirt's own encoding: 9.2.0 is 9002000. 0 means unknown.
type Version uint64

// knowsReconnect is the first version that passes a reconnect delay to QEMU. Older versions
// silently drop it, and their schema rejects it.
const knowsReconnect Version = 9_002_000

// ReconnectSeconds is how long QEMU waits for an unreachable gateway before it reports an I/O
// error. It is longer than a restart but short enough for a user to wait.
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
				return 0, status.Errorf(status.Invalid, "%q is not a valid libvirt version; use the form 9.0.0", s)
			}
		}
		v = v*1000 + Version(n)
	}
	if len(parts) < 2 || len(parts) > 3 {
		return 0, status.Errorf(status.Invalid, "%q is not a valid libvirt version; use the form 9.0.0", s)
	}
	return v, nil
}

func (v Version) String() string {
	return fmt.Sprintf("%d.%d.%d", v/1_000_000, v/1000%1000, v%1000)
}

// Disk is a machine's disk that is served by NBD over a Unix socket.
type Disk struct {
	Export string // the volume
	Socket string
	Target string // for example, vda
	Alias  string // its device's alias in QEMU; running machines only
	SATA   bool   // the bus of a target sdX, instead of SCSI
}

// URI returns the disk's NBD URI.
func (d Disk) URI() string { return nbd.UnixURI(d.Export, d.Socket) }

// buses maps the prefix of a target name to its bus.
var buses = map[string]string{"vd": "virtio", "sd": "scsi"}

// XML returns the disk's XML for the given libvirt version. An I/O error pauses the machine instead
// of reaching the guest, which would remount its file system read-only.
func (d Disk) XML(v Version) (string, error) { return d.element(v, "disk", "") }

// element is like XML for any device type, and appends more lines to the element.
func (d Disk) element(v Version, device, more string) (string, error) {
	bus := ""
	if len(d.Target) == 3 && d.Target[2] >= 'a' && d.Target[2] <= 'z' {
		bus = buses[d.Target[:2]]
	}
	if bus == "" {
		return "", status.Errorf(status.Invalid, "%q is not a valid disk target: use vda to vdz (virtio), or sda to sdz (SCSI)", d.Target)
	}
	if d.SATA {
		bus = "sata"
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

// attribute escapes a value for use in a single-quoted XML attribute.
func attribute(s string) string {
	var b strings.Builder
	_ = xml.EscapeText(&b, []byte(s)) // writing to a Builder never fails
	return b.String()
}

// machineXML is the part of a domain definition that this package reads.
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

// MaxDefinition is the size of the largest domain definition that the hook reads, in bytes.
const MaxDefinition = 4 << 20

// readMachine parses a domain definition as libvirt passes it to clients and hooks.
func readMachine(text string) (m machineXML, err error) {
	if err := xml.Unmarshal([]byte(text), &m); err != nil {
		return m, status.Errorf(status.Invalid, "not a valid libvirt domain definition: %w", err)
	}
	return m, nil
}

// disksOn returns the disks that are served from a socket, in the order of the definition.
func (m machineXML) disksOn(socket string) (disks []Disk) {
	for _, d := range m.Disks {
		if s := d.Source; s.Protocol == "nbd" && len(s.Hosts) == 1 && s.Hosts[0].Transport == "unix" && s.Hosts[0].Socket == socket {
			disks = append(disks, Disk{Export: s.Name, Socket: socket, Target: d.Target.Dev, Alias: d.Alias.Name})
		}
	}
	return disks
}
