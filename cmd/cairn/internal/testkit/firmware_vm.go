package testkit

import (
	"encoding/json"
	"os"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
)

// FirmwareVM is the VM m, whose guest is only its firmware.
type FirmwareVM struct{ *Cluster }

// Show returns the named VM.
func (v FirmwareVM) Show(name string) vmops.VM {
	v.T.Helper()
	return Decode[vmops.VM](v.T, v.OK("vm", "show", name, "-o", "json"))
}

// Start returns when the firmware has numbered the PCI buses.
func (v FirmwareVM) Start(host string) {
	v.T.Helper()
	v.OK("vm", "start", "m", "--host", host)
	log := v.Show("m").Log
	Until(v.T, "the firmware finishes", func() bool {
		text, err := os.ReadFile(log)
		return err == nil && strings.Contains(string(text), "No bootable device")
	})
}

// AddDisks creates small volumes and adds them to the VM.
func (v FirmwareVM) AddDisks(names ...string) {
	v.T.Helper()
	for _, name := range names {
		v.OK("volume", "create", name, "--size", "1M", "--replicas", "1")
		v.OK("vm", "disk", "add", "m", name)
	}
}

// Buses returns the PCI bus of each disk and NIC, after which a guest names it, and QEMU's options.
func (v FirmwareVM) Buses() (map[string]int, string) {
	v.T.Helper()
	w := Decode[vmops.VM](v.T, v.OK("vm", "show", "m", "--qemu", "-o", "json"))
	type device struct {
		ID     string `json:"qdev_id"`
		Bus    int
		Bridge struct{ Devices []json.RawMessage } `json:"pci_bridge"`
	}
	found := map[string]int{}
	for _, port := range Decode[[]struct{ Devices []device }](v.T, string(w.QEMU.Says["query-pci"]))[0].Devices {
		for _, text := range port.Bridge.Devices {
			d := Decode[device](v.T, string(text))
			found[d.ID] = d.Bus
		}
	}
	return found, strings.Join(w.QEMU.Command, " ")
}
