// This file generates cloud-init's network-config.

package seed

import (
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
)

// Card is a NIC of the guest.
type Card struct {
	Name     string // only a key; the guest chooses its own interface name
	MAC      string
	Addrs    []string // for example 10.0.0.5/24; none: DHCP
	Gateways []string
	DNS      []string
	MTU      uint32 // 0: the guest's default
}

// The schema of cloud-init's network-config version 2, which netplan shares.
type (
	networkConfig struct {
		Version   int                 `json:"version"`
		Ethernets map[string]ethernet `json:"ethernets"`
	}
	ethernet struct {
		Match       match       `json:"match"`
		DHCP4       bool        `json:"dhcp4"`
		MTU         uint32      `json:"mtu,omitempty"`
		Addresses   []string    `json:"addresses,omitempty"`
		Routes      []route     `json:"routes,omitempty"`
		Nameservers *nameserver `json:"nameservers,omitempty"`
	}
	match struct {
		MAC string `json:"macaddress"`
	}
	route struct {
		To     string `json:"to"`
		Via    string `json:"via"`
		OnLink bool   `json:"on-link,omitempty"` // the gateway is outside the NIC's subnets
	}
	nameserver struct {
		Addresses []string `json:"addresses"`
	}
)

// networkData returns network-config as JSON, which is valid YAML because all its strings are ASCII. Without NICs
// there is none. Equal NICs must give equal bytes in every release, since a difference gives the guest a new instance ID.
func networkData(cards []Card) []byte {
	if len(cards) == 0 {
		return nil
	}
	c := networkConfig{Version: 2, Ethernets: map[string]ethernet{}}
	for _, n := range cards {
		e := ethernet{Match: match{n.MAC}, DHCP4: len(n.Addrs) == 0, MTU: n.MTU, Addresses: n.Addrs}
		for _, gw := range n.Gateways {
			if slices.ContainsFunc(n.Addrs, func(a string) bool { return strings.Contains(a, ":") == strings.Contains(gw, ":") }) {
				e.Routes = append(e.Routes, n.defaultRoute(gw))
			}
		}
		if len(n.DNS) > 0 {
			e.Nameservers = &nameserver{n.DNS}
		}
		c.Ethernets[n.Name] = e
	}
	b, err := json.MarshalIndent(c, "", " ")
	if err != nil {
		panic(err) // cannot happen: the types are always encodable
	}
	return b
}

func (n Card) defaultRoute(gateway string) route {
	gw, _ := netip.ParseAddr(gateway)         // validated with the NIC
	r := route{To: "0.0.0.0/0", Via: gateway} // old versions do not understand "default"
	if gw.Is6() {
		r.To = "::/0"
	}
	r.OnLink = !slices.ContainsFunc(n.Addrs, func(addr string) bool {
		p, err := netip.ParsePrefix(addr)
		return err == nil && p.Contains(gw)
	})
	return r
}
