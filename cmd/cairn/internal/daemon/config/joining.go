// This file checks the settings for joining a cluster, and writes the configuration of a joining
// host.

package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/docs/samples"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// JoinTokenPrefix begins every join token, so that one is recognised in a log.
const JoinTokenPrefix = "cairn-join-"

// foundsAndJoins reports whether a configuration both founds a cluster and joins one as a new
// machine. A token for the machine's own name is no conflict: it replaces the first key.
func foundsAndJoins(name, firstKeys, token string) bool {
	t, _ := keyring.ReadTicket(token) // nil for the token of a cluster without authentication
	return firstKeys != "" && strings.HasPrefix(token, JoinTokenPrefix) && t.GetName() != name
}

const foundsAndJoinsText = "first_keys founds a new cluster and join_token joins an existing one, so they cannot both be set: "

// checkJoining refuses first_keys next to join_token, unless the host is a member already, and a
// join_token for a host that has run in a cluster of its own.
func (c *Host) checkJoining() error {
	if c.Known() && c.hasOtherIdentity() {
		return fmt.Errorf("join_token is from another cluster than the one-machine cluster in %s: run `cairn host join TOKEN`, which sets that cluster aside", c.Dir)
	}
	member := c.Known() && CheckHostName(c.Dir, c.Name) == nil
	if foundsAndJoins(keyring.HostName(c.Name), c.FirstKeys, c.JoinToken) && !member {
		return errors.New(foundsAndJoinsText + "run `cairn host join TOKEN`, which replaces this file, or delete the first_keys line and use the cluster's volume.key")
	}
	return nil
}

// hasOtherIdentity reports whether the host's key is from another cluster than its join token.
func (c *Host) hasOtherIdentity() bool {
	t, err := keyring.ReadTicket(c.JoinToken)
	if err != nil || t.Name != keyring.AnyHost {
		return false
	}
	list := keyring.ListIn(cmp.Or(c.Identity, IdentityDir(c.Dir, c.Name)))
	return list != nil && !keyring.Issued(list, t) && keyring.OneMachine(list)
}

// checkJoining refuses first_keys next to join_token, unless the node has founded its cluster.
func (c *MetaNode) checkJoining() error {
	_, err := os.Stat(c.Dir)
	if foundsAndJoins(keyring.AnyMeta+c.ID, c.FirstKeys, c.JoinToken) && (c.Join || err != nil) {
		return errors.New(foundsAndJoinsText + "delete the first_keys line; `cairn config sample meta-join.toml` prints the configuration of a node that joins")
	}
	return nil
}

// NewHost describes a host that joins an existing cluster.
type NewHost struct {
	Name, Cluster string
	Meta          []string
	Address       string // of this machine
	Token         string
	Dir           string
	Labels        map[string]string
	Store, Size   string      // without a size, a store file is thin and may fill most of its disk
	Keys          []vault.Key // with files only
}

var (
	nameLine  = lazy.Regexp(`(?m)^(name *= *)"[^"]*"`)
	dirLine   = lazy.Regexp(`(?m)^(dir *= *)"[^"]*"`)
	tokenLine = lazy.Regexp(`(?m)^# (join_token = ).*$`)
)

// Text returns the host's configuration: the sample, filled in.
func (n *NewHost) Text() (string, error) {
	b, err := samples.Files.ReadFile("host.toml")
	if err != nil {
		return "", err
	}
	text, err := ForMachine(string(b), []string{n.Address}, "")
	if err != nil {
		return "", err
	}
	text, _, _ = strings.Cut(text, "\n[labels]")
	set := func(line *regexp.Regexp, value string) { text = setLine(text, line, value) }
	set(nameLine(), quoteTOML(n.Name))
	set(clusterLine(), quoteTOML(n.Cluster))
	set(dirLine(), quoteTOML(n.Dir))
	text = WithMeta(text, n.Meta)
	set(tokenLine(), quoteTOML(n.Token))
	text += "\n[labels]                    # failure domains, such as rack and zone\n"
	for _, k := range slices.Sorted(maps.Keys(n.Labels)) {
		text += quoteTOML(k) + " = " + quoteTOML(n.Labels[k]) + "\n"
	}
	text += fmt.Sprintf("\n[[store]]\npath = %s\n", quoteTOML(n.Store))
	if n.Size != "" {
		text += fmt.Sprintf("size = %s\n", quoteTOML(n.Size))
	} else if !strings.HasPrefix(n.Store, "/dev/") {
		text += thinStore(n.Store) + "\n"
	}
	for _, k := range n.Keys {
		text += setLine(keySection(k.File), nameLine(), quoteTOML(k.Name))
		if len(k.OldFiles) > 0 {
			text += "old_files = " + quoteList(k.OldFiles) + "\n"
		}
	}
	return text, nil
}
