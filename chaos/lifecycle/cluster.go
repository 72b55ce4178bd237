// This file configures the daemons of a round, has chaos/cluster run them, and runs commands against them.

package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/meta/client"
)

// Names of encryption keys. Only the first host has rareKey.
const (
	defaultKey = "default"
	secondKey  = "second"
	rareKey    = "rare"
)

// A daemon is a host or a metadata node, with the files of its machine below dir:
//
//	KIND.toml   its configuration, from `cairn config new`
//	lib/        what it keeps on the system disk
//	disks/      a host's stores
//	keys/       a host's encryption keys
type daemon struct {
	kind    string // "host" or "meta"
	name    string
	machine int // the last byte of its address
	dir     string
	config  map[string]any
	disks   []string // the paths of its stores, in the order of its configuration

	deadDisks []string          // they have failed permanently, and stay in the configuration
	sizes     map[string]string // by path, if not the cluster's storeSize

	smallIndex    bool   // its stores have the smallest index_cache
	ownsConfig    bool   // a command is changing its configuration, so a start must not rewrite that
	hasSystemDisk bool   // lib is a disk of its own
	program       string // not "": an upgrade has installed this one

	proc    *cluster.Daemon
	guard   *cluster.Daemon // a host's fencing agent, which outlives the host's process
	started time.Time       // when proc last started
}

// A site holds the daemons of one round. Each machine has its own loopback address.
type site struct {
	rig       *cluster.Cluster // nil before install
	program   string
	dir       string
	subnet    int // addresses are 127.subnet.0.machine
	storeSize string
	hosts     []*daemon
	metas     []*daemon
	machines  int  // the highest number given to one
	disks     int  // how many have been made
	guarded   bool // hosts have fencing agents and a bridge
	emptied   bool // a disk was taken out of a running host
	meta      *client.Client

	hasSafeCopies  bool // its exports are of one instant, and its copies of encrypted data need --no-encrypt
	hasCompression bool // release 1.2.0 lacks it

	rebuildsSoon bool   // the hosts have a short replace_after
	bootID       string // not "": daemons start with it instead of this machine's

	sickDisks bool                                // the hosts follow disk rules
	meanwhile func(context.Context) (done func()) // not nil: runs beside each command
}

func (c *site) ip(machine int) string { return fmt.Sprintf("127.%d.0.%d", c.subnet, machine) }

func (c *site) address(machine, port int) string {
	return fmt.Sprintf("%s:%d", c.ip(machine), port)
}

func (c *site) metaAddresses() (list []string) {
	for _, m := range c.metas {
		list = append(list, c.address(m.machine, 7100))
	}
	return list
}

func (c *site) daemons() []*daemon { return slices.Concat(c.metas, c.hosts) }

func (c *site) named(name string) *daemon {
	for _, d := range c.daemons() {
		if d.name == name {
			return d
		}
	}
	return nil
}

// onMachine returns the daemons of a machine.
func (c *site) onMachine(machine int) []*daemon {
	return slices.DeleteFunc(c.daemons(), func(d *daemon) bool { return d.machine != machine })
}

func (c *site) nextMachine() int {
	c.machines++
	return c.machines
}

// install writes the files of a new cluster's first machines, as the manual says.
func (c *site) install(ctx context.Context, count, stores int) (err error) {
	if c.rig, err = cluster.New(cluster.Config{Bin: c.program, Dir: c.dir, SickDisks: c.sickDisks}); err != nil {
		return err
	}
	var addrs []string
	first := c.machines + 1
	for range count {
		addrs = append(addrs, c.ip(c.nextMachine()))
	}
	made := filepath.Join(c.dir, "new")
	if _, err := c.must(ctx, "config", "new", "--machines", strings.Join(addrs, ","), "--to", made); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(made, addrs[0], "volume.key"), filepath.Join(c.dir, defaultKey)); err != nil {
		return err
	}
	for _, key := range []string{secondKey, rareKey} {
		if _, err := c.must(ctx, "config", "key", filepath.Join(c.dir, key)); err != nil {
			return err
		}
	}
	for i, addr := range addrs {
		meta, metaErr := machines.ReadConfig(filepath.Join(made, addr, "meta.toml"))
		host, hostErr := machines.ReadConfig(filepath.Join(made, addr, "host.toml"))
		if err := errors.Join(metaErr, hostErr); err != nil {
			return err
		}
		c.addMeta(first+i, meta)
		if _, err := c.addHost(first+i, stores, host); err != nil {
			return err
		}
	}
	return c.connect()
}

// newDaemon names a daemon, and adds its processes to the cluster.
func (c *site) newDaemon(kind string, machine int, config map[string]any) *daemon {
	name := fmt.Sprint(kind, "-", len(c.rig.Daemons(kind))+1)
	d := &daemon{kind: kind, name: name, machine: machine, dir: filepath.Join(c.dir, name), config: config}
	d.proc = c.rig.Add(&cluster.Daemon{Name: name, Config: d.configFile(), Log: d.logFile(), SystemDir: d.systemDisk()})
	d.guard = c.rig.Add(&cluster.Daemon{Name: name + "-guard", Config: d.configFile(), Log: d.logFile()})
	return d
}

func (c *site) addMeta(machine int, config map[string]any) *daemon {
	d := c.newDaemon("meta", machine, config)
	c.metas = append(c.metas, d)
	return d
}

// addHost gives a new host its keys, and the paths of its stores.
func (c *site) addHost(machine, stores int, config map[string]any) (*daemon, error) {
	d := c.newDaemon("host", machine, config)
	err := errors.Join(os.MkdirAll(filepath.Join(d.dir, "disks"), 0o700), os.MkdirAll(filepath.Join(d.dir, "keys"), 0o700))
	for range stores {
		d.disks = append(d.disks, c.newDisk(d))
	}
	if stores == unequalStores {
		d.sizes = map[string]string{}
		for i, path := range d.disks {
			d.sizes[path] = fmt.Sprint(bytesOf(c.storeSize)>>20<<i, "M")
		}
	}
	if c.rebuildsSoon {
		config["replace_after"] = shortReplaceAfter
	}
	var keys []map[string]any
	for _, name := range []string{defaultKey, secondKey, rareKey} {
		if name != rareKey || len(c.hosts) == 0 {
			err = errors.Join(err, os.Link(filepath.Join(c.dir, name), d.keyFile(name)))
			keys = append(keys, map[string]any{"name": name, "file": d.keyFile(name)})
		}
	}
	config["key"] = keys
	c.hosts = append(c.hosts, d)
	return d, err
}

func (c *site) newDisk(d *daemon) string {
	c.disks++
	return filepath.Join(d.dir, "disks", fmt.Sprint("disk-", c.disks))
}

func (d *daemon) keyFile(name string) string { return filepath.Join(d.dir, "keys", name) }
func (d *daemon) configFile() string         { return filepath.Join(d.dir, d.kind+".toml") }
func (d *daemon) logFile() string            { return filepath.Join(d.dir, "log") }
func (d *daemon) systemDisk() string         { return filepath.Join(d.dir, "lib") }
func (d *daemon) stateDir() string           { return filepath.Join(d.systemDisk(), d.kind) }

// configure writes a daemon's configuration with the current addresses.
func (c *site) configure(d *daemon) error {
	if d.ownsConfig {
		return nil
	}
	d.config["dir"] = d.stateDir()
	if d.kind == "meta" {
		d.config["id"], d.config["api"], d.config["raft"] = d.name, c.address(d.machine, 7100), c.address(d.machine, 7101)
		peers, _ := d.config["peer"].([]map[string]any) // a node that was added has none
		for _, p := range peers {
			if m := c.named(fmt.Sprint(p["id"])); m != nil {
				p["api"], p["raft"] = c.address(m.machine, 7100), c.address(m.machine, 7101)
			}
		}
	} else {
		var stores []map[string]any
		for _, path := range slices.Concat(d.disks, d.deadDisks) {
			stores = append(stores, map[string]any{"path": path, "size": cmp.Or(d.sizes[path], c.storeSize), "thin": true})
		}
		d.config["name"], d.config["meta"], d.config["store"] = d.name, c.metaAddresses(), stores
		d.config["data"], d.config["control"] = c.address(d.machine, 7110), c.address(d.machine, 7111)
		d.varyCaches(stores)
		if c.guarded {
			d.config["guard"], d.config["bridges"] = c.address(d.machine, 7113), []string{guestBridge}
		}
	}
	return d.writeConfig(d.config)
}

// varyCaches gives hosts, in turn, the default caches, the smallest ones, and the kernel's page cache.
func (d *daemon) varyCaches(stores []map[string]any) {
	switch d.machine % 3 {
	case 1:
		delete(d.config, "read_cache") // the configuration may be a copy of another host's
	case 2:
		d.config["read_cache"], d.smallIndex = "1M", true
	default:
		d.config["read_cache"] = "0"
	}
	if d.smallIndex {
		for _, s := range stores {
			s["index_cache"] = "1M"
		}
	}
}

// writeConfig omits consoles and metrics, which no step uses, and fencing agents unless a bridge needs them.
func (d *daemon) writeConfig(config machines.Config) error {
	if config["bridges"] == nil {
		delete(config, "guard")
	}
	for _, key := range []string{"metrics", "http", "boot_dirs"} {
		delete(config, key)
	}
	if config["require_vm_isolation"] != nil { // the guests are the test's own
		config["require_vm_isolation"] = false
	}
	config["log_format"] = "text"
	return config.Write(d.configFile())
}

// start starts those of the daemons that are stopped.
func (c *site) start(daemons ...*daemon) error {
	for _, d := range daemons {
		if d.proc.Started() {
			continue
		}
		if err := errors.Join(c.configure(d), c.rig.SetBootID(c.bootID, d.name)); err != nil {
			return err
		}
		procs := cluster.Daemons{d.proc}
		if c.guarded && d.kind == "host" && !d.guard.Started() {
			procs = cluster.Daemons{d.guard, d.proc}
		}
		for _, p := range procs {
			p.Program, p.Env = cmp.Or(d.program, c.program), c.environment()
			if err := p.Start(); err != nil {
				return err
			}
		}
		d.started = time.Now()
	}
	return nil
}

func (d *daemon) stopGuard() { _ = d.guard.Stop(syscall.SIGKILL) } // as in stop

// stop ends daemons with a signal, all at once, and waits for them.
func stop(how syscall.Signal, daemons ...*daemon) {
	_ = together.Do(daemons, func(d *daemon) error { return d.proc.Stop(how) }) // amid faults, a daemon may exit with an error or have to be killed
}

func send(signal syscall.Signal, daemons ...*daemon) {
	for _, d := range daemons {
		_ = d.proc.Signal(signal) // a child process accepts every signal
	}
}

// freeze stops a daemon, and returns when none of its threads runs.
func freeze(ctx context.Context, d *daemon) error {
	return machines.Freeze(ctx, d.proc.Process().Pid())
}

// move gives the stopped daemons of some machines the addresses of others, and starts all stopped daemons.
func (c *site) move(to map[int]int) error {
	addrs := map[string]netip.Addr{}
	for _, d := range c.daemons() {
		if err := c.configure(d); err != nil {
			return err
		}
	}
	for _, d := range c.daemons() {
		if machine, moves := to[d.machine]; moves {
			d.machine, addrs[d.name] = machine, netip.MustParseAddr(c.ip(machine))
		}
		d.ownsConfig = true
		defer func() { d.ownsConfig = false }()
	}
	return errors.Join(c.rig.Readdress(addrs), c.start(c.daemons()...), c.connect())
}

// connect creates the metadata client for the current nodes.
func (c *site) connect() (err error) {
	if c.meta != nil {
		err = c.meta.Close()
	}
	c.meta = client.New(client.Config{Addrs: c.metaAddresses(), Who: "lifecycle"})
	return err
}

func (c *site) close() (err error) {
	if c.rig == nil {
		return nil
	}
	_ = c.rig.Daemons("").Stop(syscall.SIGKILL) // as in stop
	c.killQEMUs("")
	err = c.rig.Close()
	if c.meta == nil {
		return err
	}
	return errors.Join(err, c.meta.Close())
}

// environment keeps the user's own clusters and credentials away from the round. GOGC spares
// short commands a collection, which is a quarter of their start-up time.
func (c *site) environment() []string {
	return []string{"PATH=" + os.Getenv("PATH"), "GOMAXPROCS=" + os.Getenv("GOMAXPROCS"), "GOGC=400", "CAIRN_SMARTCTL=", "HOME=" + c.dir, "TMPDIR=" + c.dir, "CAIRN_META=" + strings.Join(c.metaAddresses(), ",")}
}

// commandWait bounds one command.
const commandWait = 3 * time.Minute

// result is the outcome of a command.
type result struct {
	line     string
	status   int // -1: by a signal
	out, err string
}

func (r result) String() string {
	return fmt.Sprintf("`cairn %s` ended with status %d: %s", r.line, r.status, strings.TrimSpace(r.err))
}

// cairn runs a command. start, if not nil, starts its process.
func (c *site) cairn(ctx context.Context, start func(*exec.Cmd) error, args ...string) (result, error) {
	limited, cancel := context.WithTimeout(ctx, commandWait)
	defer cancel()
	var out, errs strings.Builder
	cmd := exec.CommandContext(limited, c.program, args...)
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = c.environment(), c.dir, &out, &errs, time.Second
	if start == nil {
		start = (*exec.Cmd).Start
	}
	if err := start(cmd); err != nil {
		return result{}, err
	}
	if c.meanwhile != nil {
		defer c.meanwhile(ctx)()
	}
	_ = cmd.Wait() // the caller checks the exit status
	r := result{strings.Join(args, " "), cmd.ProcessState.ExitCode(), out.String(), errs.String()}
	if ctx.Err() == nil && limited.Err() != nil {
		return r, violated(progress, "`cairn %s` did not end within %v: %s", r.line, commandWait, r.err)
	}
	return r, ctx.Err()
}

// must runs a command that has to succeed, and returns its output.
func (c *site) must(ctx context.Context, args ...string) (string, error) {
	r, err := c.cairn(ctx, nil, args...)
	if err == nil && r.status != 0 {
		err = violated(refusal, "%v", r)
	}
	return strings.TrimSpace(r.out), err
}
