// This file writes the configuration and the keys of a new cluster.

package config

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/docs/samples"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// Layout describes a new cluster.
type Layout struct {
	Name       string
	Hosts      []string // addresses of the machines that store data
	Tiebreaker string   // address of a third machine that runs only a metadata node; may be empty
}

// NewMachine is a machine of a new cluster.
type NewMachine struct {
	Address    string   `json:"address"`
	MetaNode   string   `json:"metaNode,omitempty"`
	Host       string   `json:"host,omitempty"`
	Tiebreaker bool     `json:"tiebreaker,omitempty"`
	Files      []string `json:"files"` // in the subdirectory that is named after Address
}

// tiebreakerLine is the setting that makes a metadata node a tiebreaker.
const tiebreakerLine = "tiebreaker = true           # leads only while the other nodes cannot reach each other"

func (l Layout) addresses() []string {
	if l.Tiebreaker == "" {
		return l.Hosts
	}
	return append(slices.Clone(l.Hosts), l.Tiebreaker)
}

var machineName = lazy.Regexp(`^\w[\w.-]*$`)

func (l Layout) check() error {
	switch {
	case l.Name == "":
		return status.Errorf(status.Invalid, "--name is empty: give the cluster a name")
	case len(l.Hosts) == 0:
		return status.Errorf(status.Invalid, "--machines is empty: give the comma-separated addresses of the machines")
	case l.Tiebreaker != "" && len(l.Hosts) != 2:
		return status.Errorf(status.Invalid, "a tiebreaker is for two hosts, but --machines lists %d: list only the two, or omit --tiebreaker", len(l.Hosts))
	}
	seen := map[string]bool{}
	byLoopback := map[bool]string{} // an IP address of each kind
	for _, m := range l.addresses() {
		canonical := strings.ToLower(m)
		if ip, err := netip.ParseAddr(strings.Trim(m, "[]")); err == nil {
			if len(l.Hosts) > 1 && ip.IsUnspecified() || ip.IsMulticast() || ip.Unmap() == netip.AddrFrom4([4]byte{255, 255, 255, 255}) {
				return status.Errorf(status.Invalid, "the other machines cannot reach %s: give the machine's own address", m)
			}
			canonical, byLoopback[ip.IsLoopback()] = ip.String(), m
		} else if !machineName().MatchString(m) || strings.Trim(m, "0123456789.") == "" {
			return status.Errorf(status.Invalid, "%q is not the address of a machine: give an IP address or a DNS name, without a port", m)
		}
		if seen[canonical] {
			return status.Errorf(status.Invalid, "%s is listed twice: each machine needs its own address", m)
		}
		seen[canonical] = true
	}
	if len(byLoopback) > 1 {
		return status.Errorf(status.Invalid, "%s cannot reach %s, which is a loopback address: give that machine's network address", byLoopback[false], byLoopback[true])
	}
	return nil
}

// machines returns the machines, and the names of their daemons in the key list.
func (l Layout) machines() (machines []NewMachine, daemons []string) {
	all := l.addresses()
	for i, address := range all {
		m := NewMachine{Address: address, Tiebreaker: address == l.Tiebreaker}
		if i < len(metaNodesOf(all)) {
			m.MetaNode = fmt.Sprintf("meta-%d", i+1)
			daemons = append(daemons, keyring.AnyMeta+m.MetaNode)
		}
		if !m.Tiebreaker {
			m.Host = fmt.Sprintf("host-%d", i+1)
			daemons = append(daemons, keyring.HostName(m.Host))
		}
		machines = append(machines, m)
	}
	return machines, daemons
}

// Write creates the directory to, with a subdirectory for each machine. Each daemon gets its first
// key, and each host the shared key for encrypted volumes. A failure leaves no directory.
func (l Layout) Write(to string) ([]NewMachine, error) {
	if err := l.check(); err != nil {
		return nil, err
	}
	machines, daemons := l.machines()
	keys, err := keyring.FirstKeys(daemons)
	if err != nil {
		return nil, err
	}
	if err := os.Mkdir(to, 0o700); err != nil {
		return nil, fmt.Errorf("--to must name a new directory: %w", err)
	}
	volumeKey := string(vault.NewKey())
	for i, m := range machines {
		files, err := l.files(m, keys, volumeKey)
		if err == nil {
			err = writeNewDir(filepath.Join(to, m.Address), files)
		}
		if err != nil {
			return nil, errors.Join(err, os.RemoveAll(to))
		}
		machines[i].Files = slices.Sorted(maps.Keys(files))
	}
	return machines, nil
}

// files returns the contents of a machine's files by name.
func (l Layout) files(m NewMachine, keys map[string]string, volumeKey string) (map[string]string, error) {
	files := map[string]string{}
	for file, daemon := range map[string]string{"meta.toml": keyring.AnyMeta + m.MetaNode, "host.toml": keyring.HostName(m.Host)} {
		if keys[daemon] == "" { // the machine does not run it
			continue
		}
		sample, err := samples.Files.ReadFile(file)
		if err != nil {
			return nil, err
		}
		text, err := ForMachine(string(sample), l.addresses(), m.Address)
		if err != nil {
			return nil, err
		}
		if len(l.Hosts) == 1 {
			text = storeLine().ReplaceAllString(text, thinStore("/var/lib/cairn/host/store-1"))
		}
		settings := fmt.Sprintf("cluster = %s\nfirst_keys = %s", quoteTOML(l.Name), quoteTOML(keys[daemon]))
		if m.Tiebreaker {
			settings += "\n" + tiebreakerLine
		}
		files[file] = clusterLine().ReplaceAllLiteralString(text, settings)
	}
	if m.Host != "" {
		files["host.toml"] += keySection(filepath.Join(SystemDir, "volume.key"))
		files["volume.key"] = volumeKey
	}
	return files, nil
}

func writeNewDir(dir string, files map[string]string) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			return err
		}
	}
	return nil
}
