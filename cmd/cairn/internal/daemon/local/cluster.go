package local

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file creates, opens and locks the directory of a local cluster, and assigns its ports.

// askWait is the timeout for finding out which cluster occupies an address.
const askWait = 3 * time.Second

// clusterVersion is the version of a local cluster's directory.
const clusterVersion = 1

// Cluster describes a cluster that is kept in one directory D:
//
//	D/cluster.json            this description
//	D/lock                    held by the running `cairn up`
//	D/identity/NAME/          each node's key, and its list of the other nodes' keys
//	D/keys/default            wraps the keys of encrypted volumes, which are lost without it
//	D/meta-N/, D/host-N/      each node's data; config.toml is rewritten at every start, except for its stores
//	D/run/NAME.pid            process id
//	D/run/NAME.hold           keeps the supervisor from restarting NAME
//	D/run/NAME.via            for tests: a wrapper that starts NAME, with the command as arguments
//	D/log/NAME.log            each node's log
type Cluster struct {
	Version   int         `json:"version"`
	ID        string      `json:"id"`
	StoreSize uint64      `json:"storeSizeBytes"`
	Stores    int         `json:"storesPerHost,omitempty"` // 0 means 1
	Slow      int         `json:"slowPerHost,omitempty"`   // how many of them, counted from the end, are of class slow
	CPUs      uint32      `json:"cpuPercent,omitempty"`    // vCPU overcommit; 0 means 100
	Meta      []localMeta `json:"meta"`
	Hosts     []localHost `json:"hosts"`
	dir       string
	who       string // the user, for the event log
	say       func(format string, args ...any)
	bridges   []string // for VMs; not persisted
	fresh     bool     // created by this process, so all its metadata nodes must start once
}

// cpuPercent is the vCPU overcommit of a new cluster, in percent. Most vCPUs are idle most of the
// time.
const cpuPercent = 400

type localMeta struct {
	ID   string `json:"id"`
	API  string `json:"api"`
	Raft string `json:"raft"`
	HTTP string `json:"http,omitempty"` // the console's address
}

type localHost struct {
	Name    string `json:"name"`
	Data    string `json:"data"`
	Control string `json:"control"`
	Guard   string `json:"guard,omitempty"` // only used with --processes
}

// DefaultDir returns the directory of the local cluster when none is given.
func DefaultDir() string {
	if d := os.Getenv("XDG_DATA_HOME"); d != "" {
		return filepath.Join(d, "cairn")
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return "cairn-data"
	}
	return filepath.Join(home, ".local", "share", "cairn")
}

func (l *Cluster) path(parts ...string) string {
	return filepath.Join(append([]string{l.dir}, parts...)...)
}

// Open reads a local cluster's description.
func Open(dir string) (*Cluster, error) {
	b, err := os.ReadFile(filepath.Join(dir, "cluster.json"))
	if errors.Is(err, os.ErrNotExist) {
		return nil, status.Errorf(status.NotFound, "there is no cluster in %s: create one with `cairn up --dir %s`", dir, ids.ShellWord(dir))
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the cluster in %s: %w", dir, err)
	}
	l := &Cluster{dir: dir}
	if err := json.Unmarshal(b, l); err != nil {
		return nil, status.Errorf(status.Corrupt, "%s/cluster.json is damaged (%w): restore it; the cluster's data is untouched", dir, err)
	}
	if l.Version != clusterVersion {
		return nil, status.Errorf(status.Unsupported, "the cluster in %s has format version %d, but this cairn reads version %d: use the release that created it", dir, l.Version, clusterVersion)
	}
	return l, nil
}

// createCluster writes the description of a new cluster, with free local ports.
func createCluster(dir string, f Options, storeSize uint64) (*Cluster, error) {
	if err := os.MkdirAll(filepath.Join(dir, "run"), 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the cluster's directory: %w", err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("cannot read %s: %w", dir, err)
	}
	for _, e := range entries {
		if n := e.Name(); n != "run" && n != "lock" && n != "log" && n != "identity" && n != "cluster.json.new" {
			return nil, status.Errorf(status.Exists, "%s contains %q and is not a cluster: choose an empty directory", dir, n)
		}
	}
	var id [8]byte
	_, _ = rand.Read(id[:]) // never fails
	l := &Cluster{Version: clusterVersion, ID: hex.EncodeToString(id[:]), StoreSize: storeSize, Stores: f.Stores, Slow: f.Slow, CPUs: cpuPercent, dir: dir, fresh: true}
	ports, err := FreePorts(2*f.Metas + 2*f.Hosts)
	if err != nil {
		return nil, err
	}
	next := func() string { p := ports[0]; ports = ports[1:]; return p }
	for i := range f.Metas {
		l.Meta = append(l.Meta, localMeta{ID: fmt.Sprintf("meta-%d", i+1), API: next(), Raft: next()})
	}
	for i := range f.Hosts {
		l.Hosts = append(l.Hosts, localHost{Name: fmt.Sprintf("host-%d", i+1), Data: next(), Control: next()})
	}
	if !f.Insecure {
		if err := l.makeKeys(); err != nil {
			return nil, err
		}
	}
	return l, l.save()
}

func (l *Cluster) save() error {
	b, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return err
	}
	return linux.Replace(l.path("cluster.json"), append(b, '\n'))
}

// guardPorts assigns ports to the fencing agents that have none.
func (l *Cluster) guardPorts() error {
	var to []*string
	for i := range l.Hosts {
		to = append(to, &l.Hosts[i].Guard)
	}
	return l.givePorts(to)
}

// consolePorts assigns ports to the consoles that have none.
func (l *Cluster) consolePorts() error {
	var to []*string
	for i := range l.Meta {
		to = append(to, &l.Meta[i].HTTP)
	}
	return l.givePorts(to)
}

// givePorts fills in missing addresses with ports that no other part of the cluster uses.
func (l *Cluster) givePorts(to []*string) error {
	taken := map[string]bool{}
	for _, m := range l.Meta {
		taken[m.API], taken[m.Raft], taken[m.HTTP] = true, true, true
	}
	for _, h := range l.Hosts {
		taken[h.Data], taken[h.Control], taken[h.Guard] = true, true, true
	}
	if !slices.ContainsFunc(to, func(p *string) bool { return *p == "" }) {
		return nil
	}
	free, err := FreePorts(len(taken) + len(to)) // the cluster is down, so its own ports may look free
	if err != nil {
		return err
	}
	free = slices.DeleteFunc(free, func(p string) bool { return taken[p] })
	for _, p := range to {
		if *p == "" {
			*p, free = free[0], free[1:]
		}
	}
	return l.save()
}

// FreePorts finds free ports below the kernel's ephemeral range, so that no outgoing connection
// takes a node's port while the node restarts. The ports stay reserved until this process exits, so
// concurrent callers, also in other processes, get different ones.
func FreePorts(n int) ([]string, error) {
	low := 32768
	if b, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range"); err == nil {
		if f := strings.Fields(string(b)); len(f) == 2 {
			if v, err := strconv.Atoi(f[0]); err == nil {
				low = v
			}
		}
	}
	var seed [2]byte
	_, _ = rand.Read(seed[:]) // never fails
	span := max(low-10000, 1000)
	start := 10000 + (int(seed[0])<<8|int(seed[1]))%span
	var out []string
	for i := 0; i < span && len(out) < n; i++ {
		if port := 10000 + (start-10000+i)%span; reservePort(port) == nil {
			out = append(out, fmt.Sprintf("127.0.0.1:%d", port))
		}
	}
	if len(out) < n {
		return nil, status.Errorf(status.Unavailable, "cannot find %d free ports on this machine", n)
	}
	return out, nil
}

// reservePort binds an unused port without listening on it, and never closes the socket. The bind
// is exclusive, so it fails if the port is in use or reserved on any address. Setting SO_REUSEADDR
// afterwards lets a daemon listen on the port.
func reservePort(port int) error {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if err = syscall.Bind(fd, &syscall.SockaddrInet4{Port: port}); err == nil {
		err = syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
	}
	if err != nil {
		return errors.Join(err, syscall.Close(fd))
	}
	return nil
}

// lockCluster keeps a second `cairn up` out. It retries a few times, because IsUp holds the lock
// briefly.
func lockCluster(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the cluster's directory: %w", err)
	}
	f, err := linux.LockFile(filepath.Join(dir, "lock"))
	for i := 0; i < 3 && status.Of(err) == status.Held; i++ {
		time.Sleep(10 * time.Millisecond)
		f, err = linux.LockFile(filepath.Join(dir, "lock"))
	}
	if status.Of(err) == status.Held {
		return nil, status.Errorf(status.Held, "the cluster in %s is already up: `cairn down --dir %s` stops it", dir, ids.ShellWord(dir))
	}
	return f, err
}

// IsUp reports whether a `cairn up` of this directory is running, by testing its lock. The pid file
// proves nothing: a copy of the directory has the pid of the original.
func IsUp(dir string) (up bool, err error) {
	f, err := os.Open(filepath.Join(dir, "lock"))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("cannot tell whether the cluster in %s is up: %w", dir, err)
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	err = linux.Lock(f, unix.LOCK_SH|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return true, nil
	}
	return false, err
}

// checkFree refuses to start a cluster whose addresses are in use. The usual cause is a copied
// directory whose original is running.
func (l *Cluster) checkFree(ctx context.Context) error {
	addrs := map[string]string{}
	for _, m := range l.Meta {
		addrs[m.API], addrs[m.Raft] = m.ID, m.ID
		if m.HTTP != "" {
			addrs[m.HTTP] = m.ID
		}
	}
	for _, h := range l.Hosts {
		addrs[h.Data], addrs[h.Control] = h.Name, h.Name
		if h.Guard != "" {
			addrs[h.Guard] = h.Name
		}
	}
	for addr, name := range addrs {
		taken, err := link.ListenPatiently(link.Config{Addr: addr})
		if err == nil {
			if err := taken.Close(); err != nil {
				return err
			}
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, askWait)
		defer cancel()
		m := metaclient.New(metaclient.Config{Addrs: l.MetaAddrs(), Who: l.who})
		rep, qerr := m.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Cluster{Cluster: true}})
		if cerr := m.Close(); qerr == nil && cerr == nil && rep.ClusterId == l.ID {
			return status.Errorf(status.Held, "the cluster of %s is already up from another directory: one of the two is a copy, with the same "+
				"addresses and names. Stop the other one first (`cairn down --dir` with its directory)", l.dir)
		}
		return status.Errorf(status.Held, "%s in %s cannot listen on its address: %w. Stop the process that uses it; a copy of a cluster's "+
			"directory can only run while the original is down", name, l.dir, err)
	}
	return nil
}

func (l *Cluster) MetaAddrs() []string {
	var out []string
	for _, m := range l.Meta {
		out = append(out, m.API)
	}
	return out
}

// metaConfig is the configuration of metadata node i.
func (l *Cluster) metaConfig(i int) *config.MetaNode {
	m := l.Meta[i]
	c := &config.MetaNode{ID: m.ID, Dir: l.path(m.ID), Cluster: l.ID, API: m.API, Raft: m.Raft, HTTP: m.HTTP, TimeoutMs: 200}
	if m.HTTP != "" {
		c.HTTPBackups = l.path("backups")
	}
	for _, p := range l.Meta {
		c.Peers = append(c.Peers, config.Peer{ID: p.ID, API: p.API, Raft: p.Raft})
	}
	return c
}

// hostConfig is the configuration of host i.
func (l *Cluster) hostConfig(i int) *config.Host {
	h := l.Hosts[i]
	c := &config.Host{Name: h.Name, Dir: l.path(h.Name), Cluster: l.ID, Meta: l.MetaAddrs(), Data: h.Data, Control: h.Control,
		NBD: l.path(h.Name, "nbd.sock"), Wraps: []vault.Key{{Name: vault.Default, File: l.volumeKey()}}, UserNICs: true, RequireVMIsolation: new(false), CPUPercent: l.CPUs}
	for n := range max(1, l.Stores) {
		s := config.Store{Path: l.path(h.Name, fmt.Sprintf("store-%d", n+1)), Size: strconv.FormatUint(l.StoreSize, 10), Thin: true}
		if n >= max(1, l.Stores)-l.Slow {
			s.Class = state.ClassSlow
		}
		c.Stores = append(c.Stores, s)
	}
	c.File, c.Generated = l.path(h.Name, "config.toml"), true
	c.KeepStores()
	return c
}

func pidFile(dir, name string) string { return filepath.Join(dir, "run", name+".pid") }

// ReadPid returns the process id in a pid file if that process is alive, or 0.
func ReadPid(path string) (int, error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		return 0, status.Errorf(status.Corrupt, "%s does not hold a process id", path)
	}
	if err := unix.Kill(pid, 0); err != nil {
		return 0, nil // the process is gone and the file is stale
	}
	return pid, nil
}
