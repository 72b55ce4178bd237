// This file adapts a machine to its guest system: the Windows profile, the hardware clock, NIC models
// and network boot.

package machine

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/meta/state"
)

// Guest holds the settings for guests that need more than virtio devices and a clock in UTC.
type Guest struct {
	Drives       []Drive `json:"drives,omitempty"`        // cdrom0, cdrom1, …
	Windows      bool    `json:"windows,omitempty"`       // timers that suit Windows, and Hyper-V enlightenments if KVM has them
	Timezone     string  `json:"timezone,omitempty"`      // of the hardware clock; "": UTC
	GenerationID string  `json:"generation_id,omitempty"` // a UUID; "": no such device
}

// enlightenments are the parts of Hyper-V's interface that KVM has on Intel and AMD since Linux 4.20.
// The guest's state depends on them, so a change needs a new layout version.
const enlightenments = ",hv-relaxed=on,hv-vapic=on,hv-spinlocks=0x1fff,hv-time=on,hv-vpindex=on,hv-runtime=on,hv-synic=on,hv-stimer=on,hv-reset=on,hv-tlbflush=on,hv-ipi=on"

// cpuFlags returns the suffix of the CPU model.
func (l Layout) cpuFlags() (options string) {
	for _, f := range l.CPUFlags {
		options += "," + f[1:] + map[byte]string{'+': "=on", '-': "=off"}[f[0]]
	}
	if slices.Contains([]string{cpuspec.Intel, cpuspec.AMD, cpuspec.Hygon}, l.CPUVendor) {
		options += ",vendor=" + l.CPUVendor
	}
	if l.Enlightened {
		options += enlightenments
	}
	return options
}

// guestArgs returns the options for the drives, the clock and the generation ID of a machine that
// starts now.
func (s *Spec) guestArgs(now time.Time) ([]string, error) {
	g, parts := s.Guest, s.driveParts()
	if g.GenerationID != "" {
		parts = append(parts, part{"-device", object{"driver": "vmgenid", "guid": g.GenerationID}})
	}
	args, err := partArgs(parts)
	if err != nil || !g.Windows && g.Timezone == "" {
		return args, err
	}
	zone, err := LoadTimezone(g.Timezone)
	if err != nil {
		return nil, err
	}
	// QEMU's base=localtime would be the time zone of whichever host starts the machine. A migration
	// carries the clock over, with any change that the guest has made.
	clock := "base=" + now.In(zone).Round(time.Second).Format("2006-01-02T15:04:05")
	if g.Windows { // it counts the clock's interrupts, so missed ones are made up for
		return append(args, "-rtc", clock+",driftfix=slew", "-machine", "hpet=off"), nil
	}
	return append(args, "-rtc", clock), nil
}

// bootROMBytes is the space for a NIC's boot ROM. The ROM migrates with the guest, so its size must
// not depend on a host's file.
const bootROMBytes = 1 << 20

// adaptNIC gives the description of a virtio NIC the NIC's model and, if the machine boots from it,
// QEMU's boot ROM for that model.
func (s *Spec) adaptNIC(n *NIC, device object) object {
	if n.Card.Model == state.ModelE1000E {
		device["driver"] = "e1000e"
	}
	if at := slices.Index(s.Boot, state.BootDevice+n.Card.Name); at >= 0 && s.Kernel == "" {
		delete(device, "romfile")
		device["romsize"], device["bootindex"] = bootROMBytes, at
	}
	return device
}
