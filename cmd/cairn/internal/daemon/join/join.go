// Package join makes this machine a host or a metadata node of an existing cluster, and changes its
// address. Unless it is told to erase a disk, it deletes no key and no data:
// files that are in the way are renamed.
//
// If a host's join is interrupted at any of its steps, repeating it continues from there:
//
//  1. Check the options and the machine. A refusal changes nothing.
//  2. Enroll a new identity in the cluster, keep it in a staging directory, and fetch the keys.
//  3. Stop the package's one-machine cluster and set it aside (existing_cluster.go).
//  4. Write the keys, erase the disk if asked to, write host.toml, and move the identity into place.
//  5. Start the host.
package join

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/BurntSushi/toml"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// askWait is the timeout of each wait for a cluster.
const askWait = 30 * time.Second

func (m *Machine) hostDir() string { return filepath.Join(m.DataDir, "host") }

// stagingDir holds the new identity until the old ones are out of the way. No host has its name.
func (m *Machine) stagingDir() string { return config.IdentityDir(m.hostDir(), ".joining") }

// Join makes the machine a host of the cluster that issued h.Token. The fields Name, Address,
// Labels, Store and Size of h are optional; Join sets the others.
func (m *Machine) Join(ctx context.Context, h config.NewHost) error {
	t, err := readToken(h.Token, "host")
	if err != nil {
		return err
	}
	if m.Erase && h.Store == "" {
		return status.Errorf(status.Invalid, "--erase needs --store, which names the disk to erase")
	}
	var written config.Host
	if config.Load(m.configFile("host.toml"), &written) == nil && written.JoinToken == h.Token && written.FirstKeys == "" && (written.Known() || exists(m.stagingDir()) || m.enrolled(&written, t)) {
		if err := cmp.Or(checkRepeated(h.Name, written.Name, h.Address, written.Control), checkRepeatedStore(h.Store, &written), checkRepeatedSettings(&h, &written)); err != nil {
			return err
		}
		return m.start(ctx, &written)
	}
	if member, err := m.isMember(ctx, &h, t); err != nil {
		return err
	} else if member {
		if err := cmp.Or(checkRepeatedStore(h.Store, &written), checkRepeatedSettings(&h, &written)); err != nil {
			return err
		}
		m.WasMember = true
		m.Say("this machine is already host %s of cluster %s: nothing was changed, and the token was not used", written.Name, written.Cluster)
		return nil
	}
	cfg, err := m.configureHost(ctx, &h, t)
	if err != nil {
		return err
	}
	return m.start(ctx, cfg)
}

// checkRepeatedStore refuses a store that a repeated command would ignore.
func checkRepeatedStore(store string, written *config.Host) error {
	path, err := filepath.Abs(store)
	if store == "" || slices.ContainsFunc(written.Stores, func(s config.Store) bool { return s.Path == path }) {
		return nil
	}
	return cmp.Or(err, status.Errorf(status.Conflict, "this machine has already joined with another store: leave out --store, and add %s with `cairn store add`", path))
}

// checkRepeatedSettings refuses a size or a label that a repeated command would ignore.
func checkRepeatedSettings(h *config.NewHost, written *config.Host) error {
	for key, value := range h.Labels {
		if written.Labels[key] != value {
			return status.Errorf(status.Conflict, "this machine has already joined without the label %s=%s: leave out --label, set it in host.toml, and restart the host", key, value)
		}
	}
	if h.Size == "" {
		return nil
	}
	size, err := units.ParseSize(h.Size)
	if err != nil {
		return status.Errorf(status.Invalid, "--size: %w", err)
	}
	if slices.ContainsFunc(written.Stores, func(s config.Store) bool {
		has, err := units.ParseSize(s.Size)
		return err == nil && has == size
	}) {
		return nil
	}
	return status.Errorf(status.Conflict, "this machine has already joined with another size: leave out --size; `cairn store grow` enlarges a store")
}

func (m *Machine) configureHost(ctx context.Context, h *config.NewHost, t *pb.Ticket) (_ *config.Host, err error) {
	anyAddress := h.Address == ""
	cfg, err := m.complete(h, t)
	if err != nil {
		return nil, err
	}
	disk := probeUsed(cfg.Stores[0])
	if disk != nil || t.Name != keyring.AnyHost { // a host that returns may lack its disk
		cfg.Stores = nil
	}
	if problems := cfg.Here(); len(problems) > 0 {
		return nil, status.Errorf(status.Conflict, "this machine cannot run the host: %s", strings.Join(problems, "; "))
	}
	old, err := m.inspect(ctx, h, t)
	if err != nil {
		return nil, err
	}
	if err := disk.check(t, m.Erase, old); err != nil {
		return nil, err
	}
	if !anyAddress || !isLoopback(cfg.Control) { // otherwise the address is chosen below
		if err := checkListen(cfg.Listens(), old.listens); err != nil {
			return nil, err
		}
	}
	c, rep, err := enroll(ctx, m.stagingDir(), t, keyring.HostName(h.Name))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	h.Cluster, h.Meta = rep.ClusterId, rep.Meta
	hosts, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
	if err != nil {
		return nil, err
	}
	erase := m.Erase && disk != nil
	if erase {
		if err := disk.checkNotNeeded(hosts.Hosts); err != nil {
			return nil, err
		}
	}
	if anyAddress {
		h.Address = unusedLoopback(h.Address, hosts.Hosts)
	}
	fetched, err := m.fetchKeys(ctx, c, t, h.Name, hosts)
	if err != nil {
		return nil, err
	}
	if err := m.setAside(ctx, old); err != nil {
		return nil, err
	}
	if h.Keys, err = m.settleKeys(state.FingerprintsOf(hosts), fetched); err != nil {
		return nil, err
	}
	if erase {
		if err := m.erase(disk, h); err != nil {
			return nil, err
		}
	}
	return m.writeConfig(h)
}

// enrolled reports whether a configured host is enrolled in the cluster of a ticket.
func (m *Machine) enrolled(cfg *config.Host, t *pb.Ticket) bool {
	return keyring.Issued(keyring.ListIn(config.IdentityDir(cfg.Dir, cfg.Name)), t)
}

// complete fills in the defaults, and returns the configuration with which to check this machine.
func (m *Machine) complete(h *config.NewHost, t *pb.Ticket) (_ *config.Host, err error) {
	if h.Name, err = chooseName(h.Name, t, ""); err != nil {
		return nil, err
	}
	if h.Address, err = chooseAddress(h.Address, t); err != nil {
		return nil, err
	}
	h.Dir, h.Cluster, h.Meta = m.hostDir(), "the cluster to join", []string{t.Doors[0].Addr} // enroll learns the last two
	if h.Store, err = filepath.Abs(cmp.Or(h.Store, filepath.Join(h.Dir, "store-1"))); err != nil {
		return nil, err
	}
	cfg, _, err := render(h)
	if err != nil {
		return nil, status.Errorf(status.Invalid, "cannot configure the host: %w", err)
	}
	// Check the host in an empty directory: inspect decides about what the real one holds.
	cfg.Dir = unusedName(h.Dir)
	if rel, err := filepath.Rel(h.Dir, h.Store); err == nil && filepath.IsLocal(rel) {
		cfg.Stores[0].Path = filepath.Join(cfg.Dir, rel)
	}
	return cfg, nil
}

// render returns a new host's configuration, checked and as text.
func render(h *config.NewHost) (*config.Host, string, error) {
	text, err := h.Text()
	if err != nil {
		return nil, "", err
	}
	cfg := &config.Host{}
	if _, err := toml.Decode(text, cfg); err != nil {
		return nil, "", err
	}
	return cfg, text, cfg.Check()
}

// unusedLoopback advances a loopback address past those that other hosts use.
func unusedLoopback(address string, hosts []*pb.HostState) string {
	ip, err := netip.ParseAddr(address)
	if err != nil || !ip.Is4() || !ip.IsLoopback() {
		return address
	}
	for slices.ContainsFunc(hosts, func(h *pb.HostState) bool { return strings.HasPrefix(h.Host.ControlAddr, ip.String()+":") }) {
		ip = ip.Next()
	}
	return ip.String()
}

func (m *Machine) writeConfig(h *config.NewHost) (*config.Host, error) {
	cfg, text, err := render(h)
	if err != nil {
		return nil, err
	}
	file := m.configFile("host.toml")
	if err := m.writeFile(file, []byte(text)); err != nil {
		return nil, err
	}
	m.Say("wrote %s: host %s at %s, with the store %s", file, h.Name, h.Address, h.Store)
	return cfg, nil
}

// start moves the staged identity into place and starts the host.
func (m *Machine) start(ctx context.Context, cfg *config.Host) error {
	if err := m.placeIdentity(m.stagingDir(), config.IdentityDir(cfg.Dir, cfg.Name)); err != nil {
		return err
	}
	if m.Systemctl == nil {
		m.Say("systemd does not run here: start `cairn host run --config %[1]s` and `cairn guard run --config %[1]s`", ids.ShellWord(m.configFile("host.toml")))
		return nil
	}
	if m.NoStart {
		m.Say("`systemctl enable --now cairn-host` starts the host")
		return nil
	}
	if err := m.Systemctl(ctx, "enable", "--now", "cairn-host"); err != nil {
		return err
	}
	if !await(ctx, func(context.Context) bool { return cfg.Known() }) {
		return status.Errorf(status.Timeout, "host %s is configured and started, but has not registered with the cluster yet: `journalctl -u cairn-host` says why", cfg.Name)
	}
	m.Say("host %s has joined cluster %s", cfg.Name, cfg.Cluster)
	return nil
}
