// This file generates configuration files from the samples in docs/samples.

package config

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/status"
)

// SampleMachines are the addresses of the three machines in the samples.
var SampleMachines = []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}

// ownLines matches the settings that identify a machine and its addresses.
var ownLines = lazy.Regexp(`(?m)^(id|name|api|raft|metrics|http|data|control|guard)( *= *").*$`)

// of23 matches the parts of a sample that concern only the second and third machine.
var of23 = lazy.Regexp(`(?s) *- \{url: "https://10\.0\.0\.[23]:[^\n]*\n|, "10\.0\.0\.[23]:\d+"|\[\[peer\]\]\nid *= "meta-[23]"\n[^[]*|# The same file on all three machines.*?\.\n`)

// metaNodesOf returns those machines of a new cluster that run a metadata node. Two nodes would be
// less available than one.
func metaNodesOf(machines []string) []string {
	if len(machines) < len(SampleMachines) {
		return machines[:1]
	}
	return machines[:len(SampleMachines)]
}

// withColon returns a machine's address in the form that precedes a port.
func withColon(machine string) string { return net.JoinHostPort(strings.Trim(machine, "[]"), "") }

// ForMachine adapts a sample to the machine this, in a cluster of machines given by their
// addresses. The second machine gets meta-2 and host-2, and so on.
func ForMachine(sample string, machines []string, this string) (string, error) {
	n := max(0, slices.Index(machines, this))
	if len(machines) == 0 || this != "" && machines[n] != this {
		return "", status.Errorf(status.Invalid, "--machines takes the comma-separated addresses of the machines, and --this must be one of them")
	}
	nodes := metaNodesOf(machines)
	switch {
	case !strings.Contains(sample, SampleMachines[0]+":"):
		return "", status.Errorf(status.Invalid, "this sample does not depend on the %d machines: omit --machines and --this", len(SampleMachines))
	case len(nodes) < len(machines) && !clusterLine().MatchString(sample) && !strings.Contains(sample, "http_sd_configs"):
		return "", status.Errorf(status.Invalid, "this sample is for one machine or for %d machines: add the others to it yourself", len(SampleMachines))
	case n >= len(nodes) && strings.Contains(sample, "[[peer]]"):
		return "", status.Errorf(status.Invalid, "%s needs only a host.toml: the metadata is on %s", this, strings.Join(nodes, ", "))
	case len(nodes) == 1:
		sample = of23().ReplaceAllString(sample, "")
	}
	var to []string
	for i, m := range nodes {
		to = append(to, SampleMachines[i]+":", withColon(m))
	}
	own, others, _ := strings.Cut(strings.NewReplacer(to...).Replace(sample), "\n[")
	own = ownLines().ReplaceAllStringFunc(own,
		strings.NewReplacer(`"`+withColon(machines[0]), `"`+withColon(machines[n]), `-1"`, fmt.Sprintf(`-%d"`, n+1)).Replace)
	if others != "" {
		own += "\n[" + others
	}
	return own, nil
}

// keySection returns the [[key]] section for the default encryption key.
func keySection(file string) string {
	return fmt.Sprintf(`
[[key]]                     # wraps the keys of encrypted volumes, which are lost without it
name = "default"
file = %s
`, quoteTOML(file))
}

// clusterLine matches the cluster's name in a sample.
var clusterLine = lazy.Regexp(`(?m)^(cluster *= *)"[^"]*".*$`)

// storeLine matches the store's size in a sample.
var storeLine = lazy.Regexp(`(?m)^size *= *"500G".*$`)

// thinStore returns the settings of a thin store file that may fill most of its disk's free space.
func thinStore(path string) string {
	_, _, free := diskOf(path)
	return fmt.Sprintf("size = \"%dG\"\nthin = true            # a sparse file, which grows as it is written", max(1, free/10*9>>30))
}

// WriteSample writes a sample to a new file that only its owner can read, or to standard output if
// to is "".
func WriteSample(to, text string) error {
	if to == "" {
		_, err := os.Stdout.WriteString(text)
		return err
	}
	f, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("--to must name a new file: %w", err)
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}

func quoteTOML(text string) string {
	quoted, _ := toml.Marshal(text) // every string has a form
	return string(quoted)
}
