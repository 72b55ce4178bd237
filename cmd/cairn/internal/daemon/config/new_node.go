package config

import (
	"cmp"
	"net"
	"regexp"
	"strings"

	"github.com/BurntSushi/toml"

	"github.com/cairnstore/cairn/docs/samples"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/meta/state"
)

// NewNode describes a metadata node that joins an existing cluster.
type NewNode struct {
	Name, Cluster string
	Address       string // of this machine
	Token         string
	Dir           string
	Tiebreaker    bool
}

var idLine = lazy.Regexp(`(?m)^(id *= *)"[^"]*"`)

// Render returns the node's configuration, checked and as text: the sample, filled in.
func (n *NewNode) Render() (*MetaNode, string, error) {
	b, err := samples.Files.ReadFile("meta-join.toml")
	if err := cmp.Or(err, state.CheckName("metadata node", n.Name)); err != nil {
		return nil, "", err
	}
	_, text, _ := strings.Cut(string(b), "\n\n")
	text = "# Configuration of a metadata node, written by `cairn meta join`.\n\n" + strings.ReplaceAll(text, "10.0.0.4:", net.JoinHostPort(n.Address, ""))
	for line, value := range map[*regexp.Regexp]string{idLine(): n.Name, clusterLine(): n.Cluster, dirLine(): n.Dir, tokenLine(): n.Token} {
		text = setLine(text, line, quoteTOML(value))
	}
	text += "log_format = \"json\"\n"
	if n.Tiebreaker {
		text += tiebreakerLine + "\n"
	}
	cfg := &MetaNode{}
	if _, err := toml.Decode(text, cfg); err != nil {
		return nil, "", err
	}
	return cfg, text, cfg.check()
}
