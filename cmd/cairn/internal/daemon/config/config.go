// Package config reads the configuration files of cairn's daemons.
//
// It defines the settings and their defaults, and reports in one sentence what is wrong with a
// file, or why this machine cannot run it. It starts nothing.
package config

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/BurntSushi/toml"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/status"
)

// MetaNode is the configuration of `cairn meta run`.
type MetaNode struct {
	ID            string   `toml:"id"`
	Dir           string   `toml:"dir"`
	Cluster       string   `toml:"cluster"` // the cluster's name, the same on every machine
	API           string   `toml:"api"`     // host:port for gateways, hosts and the CLI
	Raft          string   `toml:"raft"`    // host:port for the other nodes
	Peers         []Peer   `toml:"peer"`    // all nodes, including this one
	TimeoutMs     int      `toml:"timeout_ms"`
	Join          bool     `toml:"join,omitempty"`            // start empty and wait to be added; excludes peers
	Tiebreaker    bool     `toml:"tiebreaker,omitempty"`      // lead only while the other nodes cannot reach each other
	LogFormat     string   `toml:"log_format,omitempty"`      // text (default) or json
	Metrics       string   `toml:"metrics,omitempty"`         // host:port of /metrics; empty disables it
	HTTP          string   `toml:"http,omitempty"`            // host:port of the console and the API; empty disables them
	HTTPCert      string   `toml:"http_cert,omitempty"`       // PEM file with its certificate; empty for a self-signed one
	HTTPKey       string   `toml:"http_key,omitempty"`        // the certificate's private key
	HTTPNames     []string `toml:"http_names,omitempty"`      // names that browsers use, in addition to addresses and the machine's name
	HTTPBackups   string   `toml:"http_backups,omitempty"`    // backup repository for the console and the API; empty for none
	HTTPPhrase    string   `toml:"http_passphrase,omitempty"` // file with that repository's passphrase
	JoinToken     string   `toml:"join_token,omitempty"`      // from `cairn meta token`; needed once, to join a cluster with authentication
	JoinTokenFile string   `toml:"join_token_file,omitempty"` // alternatively, a file that contains it
	FirstKeys     string   `toml:"first_keys,omitempty"`      // from `cairn config new`; needed once, to found a cluster
	Identity      string   `toml:"identity,omitempty"`        // directory of this node's key and key list (default: identity/ID next to dir)

	HTTPSessionIdle string        `toml:"http_session_idle,omitempty"` // how long an unused session lasts
	SessionIdle     time.Duration `toml:"-"`                           // the same; 0: the default

	HTTPURL string `toml:"http_url,omitempty"` // the console's address in browsers, with a reverse proxy's sub-path
	OIDC    *OIDC  `toml:"oidc,omitempty"`     // nil: no single sign-on

	Audit

	ReadFile func(path string) ([]byte, error) `toml:"-"` // reads the files that the console's settings name; nil: the node opens them itself
}

type Peer struct {
	ID   string `toml:"id"`
	API  string `toml:"api"`
	Raft string `toml:"raft"`
}

// Host is the configuration of `cairn host run`.
type Host struct {
	Name    string            `toml:"name"`
	Dir     string            `toml:"dir"`
	Cluster string            `toml:"cluster"`
	Meta    []string          `toml:"meta"`            // host:port of every metadata node; commas separate the paths to one node
	Data    string            `toml:"data"`            // host:port of the chunk server; as a list: the stable address, then one per plane
	Control string            `toml:"control"`         // host:port of the control service
	NBD     string            `toml:"nbd"`             // Unix socket of the NBD server
	Guard   string            `toml:"guard,omitempty"` // host:port of the fencing agent (`cairn guard run`); empty for none
	Labels  map[string]string `toml:"labels"`          // rack, zone
	CPUs    int               `toml:"cpus"`            // for VMs
	Memory  string            `toml:"memory"`          // for VMs
	Stores  []Store           `toml:"store"`
	Wraps   []vault.Key       `toml:"key,omitempty"` // keys that wrap the data keys of encrypted volumes

	JoinToken     string `toml:"join_token,omitempty"`      // from `cairn host token`; needed once, by a new host
	JoinTokenFile string `toml:"join_token_file,omitempty"` // alternatively, a file that contains it
	LogFormat     string `toml:"log_format,omitempty"`      // text (default) or json
	Metrics       string `toml:"metrics,omitempty"`         // host:port of /metrics; empty disables it
	FirstKeys     string `toml:"first_keys,omitempty"`      // from `cairn config new`; needed once, to found a cluster
	Identity      string `toml:"identity,omitempty"`        // directory of this host's key and key list (default: identity/NAME next to dir)

	ReplaceAfter string `toml:"replace_after,omitempty"` // replicas that are offline for longer are rebuilt elsewhere (10m)

	Sizing

	NBDServer

	Resources

	VMs

	Shutdown

	Audit

	Network Network `toml:"network,omitempty"`

	MemoryBytes uint64        `toml:"-"`
	ReplaceWait time.Duration `toml:"-"`

	File      string `toml:"-"` // where the configuration is kept
	Generated bool   `toml:"-"` // File is written from these values, and need not exist
	Smartctl  string `toml:"-"` // the program that reads the health of drives; "" for none
}

type Store struct {
	Path string `toml:"path"`
	Size string `toml:"size,omitempty"` // for a store file that does not exist yet
	// Thin makes the file sparse, so other files may fill the file system under it. Otherwise its
	// whole size is preallocated. It has no effect on block devices.
	Thin bool `toml:"thin,omitempty"`
	// Class is the storage tier. New and active chunks go to fast stores; idle chunks move to slow
	// stores when the fast ones fill up.
	Class string `toml:"class,omitempty"` // fast (default) or slow
	Scrub string `toml:"scrub,omitempty"` // bytes per second for the periodic scrub; "0" scrubs only on request (16M or more)
	// ScrubPeriod is the time in which all data is scrubbed. The rate rises to meet it, unless only Scrub is set.
	ScrubPeriod string `toml:"scrub_period,omitempty"`
	// IndexCache is the memory for the store's index. By default, a host's stores share 1/64 of its memory.
	IndexCache string `toml:"index_cache,omitempty"`

	SizeBytes  uint64 `toml:"-"`
	IndexBytes uint64 `toml:"-"`
	ScrubPace  int64  `toml:"-"`

	ScrubWithin time.Duration `toml:"-"` // 0: weekly, at a fixed rate
}

const (
	DefaultStoreSize = 64 << 30 // for a store file without a size
	defaultScrubPace = 16 << 20 // bytes per second
	defaultScrubTime = 7 * 24 * time.Hour
	minIndexCache    = 128 << 10
	maxIndexCache    = 1 << 40
)

// decodeFile reads a TOML file. The result lists the keys that were not decoded.
func decodeFile(path string, into any) (toml.MetaData, error) {
	doc, err := readTOML(path)
	var md toml.MetaData
	if err == nil {
		md, err = toml.Decode(doc, into)
	}
	if errors.Is(err, os.ErrNotExist) {
		return md, status.Errorf(status.NotFound, "configuration file %s does not exist", path)
	}
	if err != nil {
		return md, status.Errorf(status.Invalid, "configuration file %s: %w", path, err)
	}
	return md, nil
}

func Load(path string, into any) error {
	md, err := decodeFile(path, into)
	if err != nil {
		return err
	}
	if bad := misspelt(md); bad != "" {
		return status.Errorf(status.Invalid, "configuration file %s: %s", path, bad)
	}
	return nil
}

func LoadMetaNode(path string) (*MetaNode, error) {
	c := &MetaNode{}
	err := Load(path, c)
	if err != nil {
		return nil, err
	}
	c.JoinToken, err = tokenOf(c.JoinToken, c.JoinTokenFile)
	if err := cmp.Or(err, c.check(), c.checkJoining()); err != nil {
		return nil, status.Errorf(status.Invalid, "configuration file %s: %w", path, err)
	}
	return c, nil
}

func LoadHost(path string) (*Host, error) {
	c := &Host{File: path}
	err := Load(path, c)
	if err != nil {
		return nil, err
	}
	c.JoinToken, err = tokenOf(c.JoinToken, c.JoinTokenFile)
	if err := cmp.Or(err, c.Check(), c.checkJoining()); err != nil {
		return nil, status.Errorf(status.Invalid, "configuration file %s: %w", path, err)
	}
	return c, nil
}

func CheckAddr(what, addr string) error {
	if err := link.CheckAddrs(addr); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	for _, a := range link.SplitAddrs(addr) {
		_, port, _ := net.SplitHostPort(a) // checked above
		if _, err := net.LookupPort("tcp", port); err != nil {
			return fmt.Errorf("%s: %s needs a port between 1 and 65535", what, a)
		}
	}
	return nil
}

// listener is a listen address with the name of its setting.
type listener struct{ key, addr string }

// checkPorts refuses two settings with the same port.
func checkPorts(ls []listener) error {
	var seen []listener // one address each
	for _, l := range ls {
		for _, a := range link.SplitAddrs(l.addr) {
			for _, o := range seen {
				if sameSocket(a, o.addr) {
					return fmt.Errorf("%s = %q and %s = %q use the same port: give each its own", o.key, o.addr, l.key, a)
				}
			}
			seen = append(seen, listener{l.key, a})
		}
	}
	return nil
}

// sameSocket reports whether two listen addresses conflict.
func sameSocket(a, b string) bool {
	hostA, portA, _ := net.SplitHostPort(a) // checked before
	hostB, portB, _ := net.SplitHostPort(b)
	all := func(host string) bool { ip := net.ParseIP(host); return ip != nil && ip.IsUnspecified() }
	return a != "" && portA == portB && portA != "0" && (hostA == hostB || all(hostA) || all(hostB))
}

func (c *MetaNode) listeners() []listener {
	return []listener{{"api", c.API}, {"raft", c.Raft}, {"metrics", c.Metrics}, {"http", c.HTTP}}
}

func (c *Host) listeners() []listener {
	ls := []listener{{"data", c.Data}, {"control", c.Control}, {"metrics", c.Metrics}, {"guard", c.Guard}}
	if c.NBDTCP != nil {
		ls = append(ls, listener{"nbd_tcp.listen", c.NBDTCP.Listen})
	}
	return ls
}

func (c *MetaNode) check() error {
	if c.ID == "" || c.Dir == "" || c.Cluster == "" {
		return fmt.Errorf("id, dir and cluster are required")
	}
	if err := cmp.Or(checkLogFormat(c.LogFormat), checkMetrics(c.Metrics), c.checkHTTP(), c.Audit.check()); err != nil {
		return err
	}
	if c.Join {
		if len(c.Peers) > 0 {
			return fmt.Errorf("a node with join = true must not list peers: it learns them from `cairn meta add`")
		}
		return cmp.Or(CheckAddr("api", c.API), CheckAddr("raft", c.Raft), checkPorts(c.listeners()))
	}
	if len(c.Peers) != 1 && len(c.Peers) != 3 && len(c.Peers) != 5 {
		return fmt.Errorf("a cluster has 1, 3 or 5 metadata nodes, not %d: list each as a [[peer]]", len(c.Peers))
	}
	self := false
	seen := map[string]bool{}
	for _, p := range c.Peers {
		if p.ID == "" || seen[p.ID] {
			return fmt.Errorf("peer %q is listed twice or has no id", p.ID)
		}
		seen[p.ID] = true
		self = self || p.ID == c.ID
		if err := errors.Join(CheckAddr("peer api", p.API), CheckAddr("peer raft", p.Raft)); err != nil {
			return err
		}
		if len(link.SplitAddrs(p.API)) != len(link.SplitAddrs(p.Raft)) {
			return fmt.Errorf("peer %s: api and raft list different numbers of addresses; both need one for each network path", p.ID)
		}
	}
	if !self {
		return fmt.Errorf("this node, %s, is missing from its own [[peer]] list", c.ID)
	}
	return cmp.Or(CheckAddr("api", c.API), CheckAddr("raft", c.Raft), checkPorts(c.listeners()))
}

func checkMetrics(addr string) error {
	if addr == "" {
		return nil
	}
	return CheckAddr("metrics", addr)
}

func checkLogFormat(f string) error {
	if f != "" && f != "text" && f != "json" {
		return fmt.Errorf("log_format = %q is not text or json", f)
	}
	return nil
}

func (c *Host) Check() (err error) {
	if err := cmp.Or(checkLogFormat(c.LogFormat), checkMetrics(c.Metrics), c.Audit.check()); err != nil {
		return err
	}
	if c.Name == "" || c.Dir == "" || c.Cluster == "" || len(c.Meta) == 0 {
		return fmt.Errorf("name, dir, cluster and meta are required")
	}
	if err := state.CheckName("host", c.Name); err != nil {
		return fmt.Errorf("name: %w", err)
	}
	if len(c.Stores) == 0 {
		return fmt.Errorf("a host needs at least one [[store]]")
	}
	for _, m := range c.Meta {
		if err := CheckAddr("meta", m); err != nil {
			return err
		}
	}
	if err := c.checkNetwork(); err != nil {
		return err
	}
	if err := cmp.Or(CheckAddr("data", c.Data), CheckAddr("control", c.Control)); err != nil {
		return err
	}
	if c.Guard == "" && len(c.Bridges) > 0 {
		return fmt.Errorf("bridges = %q needs a fencing agent, which disconnects a VM from the network before it runs "+
			"elsewhere: set `guard` too, and run `cairn guard run`", c.Bridges)
	}
	if c.Guard != "" {
		if err := CheckAddr("guard", c.Guard); err != nil {
			return err
		}
	}
	if c.ReplaceAfter != "" {
		if c.ReplaceWait, err = units.ParseSpan(c.ReplaceAfter); err != nil || c.ReplaceWait <= 0 {
			return fmt.Errorf("replace_after = %q is not a valid duration such as 10m or 1h30m", c.ReplaceAfter)
		}
	}
	c.NBD = cmp.Or(c.NBD, filepath.Join(c.Dir, "nbd.sock"))
	if err := cmp.Or(c.NBDServer.check(), checkPorts(c.listeners())); err != nil {
		return err
	}
	if c.Memory != "" {
		if c.MemoryBytes, err = units.ParseSize(c.Memory); err != nil {
			return fmt.Errorf("memory: %w", err)
		}
	}
	if err := cmp.Or(c.Sizing.check(), c.Resources.check(), c.VMs.check(), c.Shutdown.check()); err != nil {
		return err
	}
	return cmp.Or(c.checkWraps(), c.checkStores())
}

// checkStores validates the [[store]] sections and fills in their parsed values.
func (c *Host) checkStores() (err error) {
	paths := map[string]bool{}
	for i := range c.Stores {
		s := &c.Stores[i]
		if s.Path == "" {
			return fmt.Errorf("store %d has no path", i+1)
		}
		if paths[s.Path] {
			return fmt.Errorf("two stores have the path %s: each needs its own file or device", s.Path)
		}
		paths[s.Path] = true
		if s.Class != "" && s.Class != state.ClassFast && s.Class != state.ClassSlow {
			return fmt.Errorf("store %s: class = %q is not %s or %s", s.Path, s.Class, state.ClassFast, state.ClassSlow)
		}
		if s.Size != "" {
			if s.SizeBytes, err = units.ParseSize(s.Size); err != nil {
				return fmt.Errorf("store %s: size: %w", s.Path, err)
			}
		}
		if s.IndexCache != "" {
			n, err := units.ParseSize(s.IndexCache)
			if err != nil || n < minIndexCache || n > maxIndexCache {
				return fmt.Errorf("store %s: index_cache must be a size from 128K to 1T, not %q", s.Path, s.IndexCache)
			}
			s.IndexBytes = n
		}
		s.ScrubPace, s.ScrubWithin = defaultScrubPace, defaultScrubTime
		if s.Scrub != "" {
			n, err := units.ParseRate(s.Scrub)
			if err != nil {
				return fmt.Errorf("store %s: scrub: %w", s.Path, err)
			}
			s.ScrubPace, s.ScrubWithin = int64(n), 0
		}
		if s.ScrubPeriod != "" {
			if s.ScrubWithin, err = units.ParseSpan(s.ScrubPeriod); err != nil || s.ScrubWithin < time.Hour {
				return fmt.Errorf("store %s: scrub_period = %q is not a duration of at least an hour, such as 14d", s.Path, s.ScrubPeriod)
			}
		}
	}
	return nil
}

// checkWraps checks the keys for encrypted volumes.
func (c *Host) checkWraps() error {
	names := map[string]bool{}
	for i := range c.Wraps {
		k := &c.Wraps[i]
		if err := cmp.Or(k.Check(), state.CheckName("key", k.Name)); err != nil {
			return err
		}
		if names[k.Name] {
			return fmt.Errorf("two keys have the name %s", k.Name)
		}
		names[k.Name] = true
	}
	return nil
}

// Keys opens the node's key and its list of trusted keys.
func (c *MetaNode) Keys() (*keyring.Ring, error) {
	return openKeys(c.Identity, c.Dir, c.ID, beginKeys(keyring.AnyMeta+c.ID, c.FirstKeys, c.JoinToken))
}

// Keys opens the host's key and its list of trusted keys.
func (c *Host) Keys() (*keyring.Ring, error) {
	return openKeys(c.Identity, c.Dir, c.Name, beginKeys(keyring.HostName(c.Name), c.FirstKeys, c.JoinToken))
}

// beginKeys returns a function that prepares a machine's identity directory. A token for the
// machine's own name means that it needs a new key, different from both its current key and its
// first one.
func beginKeys(name, first, token string) func(folder string) error {
	return func(folder string) error {
		if t, err := keyring.ReadTicket(token); err == nil && t.Name == name {
			return keyring.Return(folder, t)
		}
		// An unused first key of another cluster, left by a start with first_keys, cannot join.
		if t, err := keyring.ReadTicket(token); err == nil && first == "" {
			if list := keyring.ListIn(folder); list.GetNumber() == 1 && !keyring.Issued(list, t) {
				return keyring.Return(folder, t)
			}
		}
		if first == "" {
			return nil
		}
		return keyring.Begin(folder, first)
	}
}

// IdentityDir returns the default identity directory of a daemon with this data directory and name.
func IdentityDir(dir, name string) string {
	return filepath.Join(filepath.Dir(filepath.Clean(dir)), "identity", name)
}

// openKeys opens the identity directory. It is next to the daemon's data directory, so that
// restoring an older copy of that does not roll it back, or inside it if the parent is not
// writable.
func openKeys(given, dir, name string, begin func(folder string) error) (*keyring.Ring, error) {
	open := func(folder string) (*keyring.Ring, error) {
		if err := begin(folder); err != nil {
			return nil, err
		}
		return keyring.Open(folder)
	}
	inside := filepath.Join(dir, "identity")
	if _, err := os.Stat(inside); given == "" && err == nil {
		given = inside
	}
	if given != "" {
		return open(given)
	}
	keys, err := open(IdentityDir(dir, name))
	if errors.Is(err, os.ErrPermission) || errors.Is(err, unix.EROFS) {
		return open(inside)
	}
	return keys, err
}

// Write writes a configuration as TOML, atomically.
func Write(path string, c any) error {
	var b strings.Builder
	if err := toml.NewEncoder(&b).Encode(c); err != nil {
		return fmt.Errorf("configuration %s: %w", path, err)
	}
	return linux.Replace(path, []byte(b.String()))
}
