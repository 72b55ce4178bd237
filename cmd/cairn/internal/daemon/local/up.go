// Package local runs a whole cluster on one machine, in one directory (`cairn up`).
//
// It creates the cluster, runs it in one process or with one process per node, and stops it. The
// nodes know each other only by address, as they would on separate machines.
package local

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/host"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metanode"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Options configure a local cluster. Most apply only when the cluster is created.
type Options struct {
	Hosts, Metas int
	Stores       int // per host
	Slow         int // how many of them are of class slow
	StoreSize    string
	Processes    bool     // one supervised process per node
	Insecure     bool     // disables authentication
	Bridges      []string // local bridges for VMs

	Who   string                           // the user, for the event log
	Say   func(format string, args ...any) // prints a message to the user
	Ready func(Started)
	// Ending is called before the hosts stop, to stop the VMs, which would hang without their
	// disks.
	Ending func(metaAddrs []string) error
}

// Started describes a cluster that is ready for use.
type Started struct {
	Dir          string
	Metas, Hosts int
	Took         time.Duration
	Console      string // URL with a one-time login
}

// runner is a running cluster, in one process or several.
type runner interface {
	stop() error
	failed() <-chan error // reports a failure that the cluster cannot survive
	ready() (metas, hosts int)
}

// minStoreSize is the smallest store of a new cluster: one chunk plus log overhead.
const minStoreSize = 128 << 20

func (f *Options) check() error {
	if len(f.Bridges) > 0 && !f.Processes {
		return status.Errorf(status.Invalid, "--bridge needs --processes: bridged VMs need fencing agents, which run as separate processes")
	}
	if f.Hosts < 1 || f.Hosts > 64 {
		return status.Errorf(status.Invalid, "--hosts %d: a cluster on one machine has 1 to 64 hosts", f.Hosts)
	}
	if f.Metas != 1 && f.Metas != 3 && f.Metas != 5 {
		return status.Errorf(status.Invalid, "--meta-nodes %d: must be 1, 3 or 5", f.Metas)
	}
	if f.Stores < 1 || f.Stores > 64 {
		return status.Errorf(status.Invalid, "--stores %d: a host has 1 to 64 stores", f.Stores)
	}
	if f.Slow < 0 || f.Slow > f.Stores {
		return status.Errorf(status.Invalid, "--slow-stores %d: must be between 0 and %d, the number of stores per host", f.Slow, f.Stores)
	}
	return nil
}

// Up runs the cluster of a directory until ctx ends or too many of its nodes have failed.
func Up(ctx context.Context, dir string, f Options) (err error) {
	if err := f.check(); err != nil {
		return err
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	began := time.Now()
	lock, err := lockCluster(dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	l, err := Open(dir)
	if status.Of(err) == status.NotFound {
		size, serr := units.ParseSize(f.StoreSize)
		if serr != nil {
			return serr
		}
		if size < minStoreSize { // check before creating anything that the next `cairn up` would find
			return status.Errorf(status.Invalid, "--store-size %s: a store of a new cluster needs at least %s", f.StoreSize, ids.FormatSize(minStoreSize))
		}
		l, err = createCluster(dir, f, size)
	}
	if err != nil {
		return err
	}
	l.say, l.who, l.bridges = f.Say, f.Who, f.Bridges
	for _, d := range []string{"run", "log"} {
		if err := os.MkdirAll(l.path(d), 0o700); err != nil {
			return err
		}
	}
	if err := l.ensureVolumeKey(); err != nil {
		return err
	}
	if err := l.consolePorts(); err != nil {
		return err
	}
	pid := pidFile(dir, "up")
	if err := os.WriteFile(pid, []byte(strconv.Itoa(os.Getpid())+"\n"), 0o600); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.Remove(pid)) }()
	if !l.fresh {
		if err := l.checkFree(ctx); err != nil {
			return err
		}
		if err := l.checkParts(); err != nil {
			return err
		}
	}
	var r runner // if ctx ends meanwhile, it has the nodes that have started, however few
	if f.Processes {
		r, err = superviseCluster(ctx, l)
	} else {
		r, err = embedCluster(ctx, l)
	}
	if err != nil {
		return err
	}
	if !l.enough(r.ready()) { // so no VM has started
		f.Say("stopping")
		return r.stop()
	}
	now := Started{Dir: l.dir, Took: time.Since(began)}
	now.Metas, now.Hosts = r.ready()
	if now.Console = l.console(ctx); ctx.Err() == nil {
		f.Ready(now)
	}
	select {
	case <-ctx.Done():
		f.Say("stopping")
	case err = <-r.failed():
	}
	return errors.Join(err, f.Ending(l.MetaAddrs()), r.stop())
}

// embedded is a cluster that runs inside this process.
type embedded struct {
	metas []*metanode.Node
	hosts []*host.Host
	fail  chan error
	log   *os.File
	left  atomic.Int32 // running metadata nodes
	ends  atomic.Bool  // stop has begun
}

func embedCluster(ctx context.Context, l *Cluster) (_ runner, err error) {
	e := &embedded{fail: make(chan error, len(l.Meta))}
	if e.log, err = os.OpenFile(l.path("log", "cairn.log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600); err != nil {
		return nil, err
	}
	log := slog.New(slog.NewTextHandler(e.log, nil))
	var away []error
	e.metas, away = startAll(len(l.Meta), func(i int) (*metanode.Node, error) {
		cfg := l.metaConfig(i)
		cfg.TimeoutMs = embeddedTimeoutMs
		m, err := metanode.Start(cfg, log, api.Serve)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", l.Meta[i].ID, err)
		}
		return m, nil
	})
	if !l.enough(len(e.metas), len(l.Hosts)) {
		return nil, errors.Join(append(away, e.stop())...)
	}
	starting, started := context.WithCancel(ctx)
	defer started()
	go elect(starting, e.metas)
	var without []error
	e.hosts, without = startAll(len(l.Hosts), func(i int) (*host.Host, error) {
		cfg := l.hostConfig(i)
		if err := cfg.Check(); err != nil {
			return nil, err
		}
		h, err := host.Start(ctx, cfg, log)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", cfg.Name, err)
		}
		return h, nil
	})
	away = append(away, without...)
	if ctx.Err() != nil {
		return e, nil
	}
	if !l.enough(len(e.metas), len(e.hosts)) {
		return nil, errors.Join(append(away, e.stop())...)
	}
	l.fresh = false
	for _, err := range away {
		l.say("%v\nThe cluster continues without it; the next `cairn up` retries it.", err)
	}
	e.left.Store(int32(len(e.metas)))
	for _, m := range e.metas {
		go func() {
			<-m.Done
			switch left := int(e.left.Add(-1)); {
			case e.ends.Load():
			case l.enough(left, len(e.hosts)):
				l.say("metadata node %s stopped: see %s for the reason. The others continue; the next `cairn up` restarts it.", m.Cfg.ID, e.log.Name())
			default:
				e.fail <- status.Errorf(status.Internal, "metadata node %s stopped, and the quorum is lost: see %s for the reason", m.Cfg.ID, e.log.Name())
			}
		}()
	}
	return e, nil
}

// embeddedTimeoutMs is the election timeout of nodes in one process. None of them dies or hangs
// alone, so a short timeout would only depose leaders on a busy machine.
const embeddedTimeoutMs = 2000

// elect avoids that timeout at start-up by making the nodes campaign one after another. A node that
// has a leader, or has voted, does nothing.
func elect(ctx context.Context, metas []*metanode.Node) {
	for _, m := range metas {
		for !m.Campaign() {
			if linux.Sleep(ctx, 5*time.Millisecond) != nil {
				return
			}
		}
		if linux.Sleep(ctx, 200*time.Millisecond) != nil {
			return
		}
	}
}

// enough reports whether a cluster is usable with this many nodes: one host, and a majority of the
// metadata nodes (all of them if the cluster is new).
func (l *Cluster) enough(metas, hosts int) bool {
	return hosts > 0 && 2*metas > len(l.Meta) && (!l.fresh || metas == len(l.Meta))
}

// startAll starts n nodes concurrently, and returns those that run and the errors of the others.
func startAll[T any](n int, start func(i int) (*T, error)) (running []*T, failed []error) {
	var wg sync.WaitGroup
	out, errs := make([]*T, n), make([]error, n)
	for i := range n {
		wg.Go(func() { out[i], errs[i] = start(i) })
	}
	wg.Wait()
	for i, p := range out {
		if errs[i] != nil {
			failed = append(failed, errs[i])
		} else {
			running = append(running, p)
		}
	}
	return running, failed
}

func (e *embedded) ready() (metas, hosts int) { return len(e.metas), len(e.hosts) }

func (e *embedded) failed() <-chan error { return e.fail }

func (e *embedded) stop() error {
	e.ends.Store(true)
	errs := []error{together.Do(e.hosts, (*host.Host).Close)}
	for _, m := range e.metas {
		errs = append(errs, m.Close())
	}
	return errors.Join(append(errs, e.log.Close())...)
}

// Down stops the running `cairn up` of a directory and waits until it has exited. was reports
// whether it was running.
func Down(ctx context.Context, dir string) (was bool, err error) {
	if _, err := Open(dir); err != nil {
		return false, err
	}
	up, err := IsUp(dir)
	if err != nil {
		return false, err
	}
	pid, err := ReadPid(pidFile(dir, "up"))
	if err != nil {
		return false, err
	}
	if !up || pid == 0 {
		return false, nil
	}
	if err := unix.Kill(pid, unix.SIGTERM); err != nil {
		return true, fmt.Errorf("cannot stop process %d: %w", pid, err)
	}
	for deadline := time.Now().Add(time.Minute); ; linux.Sleep(ctx, 20*time.Millisecond) {
		lock, err := lockCluster(dir)
		switch {
		case err == nil:
			return true, lock.Close()
		case status.Of(err) != status.Held:
			return true, err
		case ctx.Err() != nil:
			return true, ctx.Err()
		case time.Now().After(deadline):
			return true, status.Errorf(status.Timeout, "the cluster in %s (process %d) is still stopping after 60 s: the logs in %s show what it is waiting for", dir, pid, filepath.Join(dir, "log"))
		}
	}
}
