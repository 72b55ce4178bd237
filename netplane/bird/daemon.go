// This file starts, supervises and reconfigures the BIRD process.

package bird

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/netplane/topology"
	"github.com/cairnstore/cairn/proto/status"
)

// Timeouts and intervals. A BIRD that exits is noticed at once, and one that hangs within
// watchEvery + answerIn.
const (
	checkIn    = 10 * time.Second // bird -p
	readyIn    = 5 * time.Second  // from exec to the first reply on the socket
	readyEvery = 10 * time.Millisecond
	watchEvery = 400 * time.Millisecond
	answerIn   = 500 * time.Millisecond
	stopIn     = 3 * time.Second // a graceful stop
)

// restartBackoff spaces the attempts to start BIRD again.
var restartBackoff = retry.Backoff{First: 50 * time.Millisecond, Max: 2 * time.Second}

// Config configures a Daemon.
type Config struct {
	Dir         string // holds the configuration and the control socket; created if missing
	Topology    topology.Topology
	Node        string       // the name of this node
	NamespaceFD int          // network namespace descriptor, still owned by the caller; 0: the process's namespace
	Binary      string       // "": bird, from PATH or /usr/sbin
	Log         *slog.Logger // nil: no log
	Retries     *retry.Set   // lists restarts; may be nil
}

// Daemon keeps one BIRD process running until it is closed. Its methods may be called concurrently.
type Daemon struct {
	cfg    Config
	binary string
	thread *linux.Thread
	nsLock *namespaceLock // nil: not acquired
	quit   chan struct{}
	done   chan struct{}
	once   sync.Once
	closed error

	applying sync.Mutex // serialises Apply

	mu  sync.Mutex // guards the fields below
	pid int        // 0: not running
	// restarts counts starts after the first one.
	restarts int
	why      string // reason for the last restart
}

// Start validates the topology, has BIRD validate the configuration, and returns once BIRD
// responds. Nothing is applied until all checks have passed.
func Start(cfg Config) (d *Daemon, err error) {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	d = &Daemon{cfg: cfg, quit: make(chan struct{}), done: make(chan struct{})}
	if d.binary, err = find(cfg.Binary); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create BIRD's directory: %w", err)
	}
	text, err := d.render(cfg.Topology)
	if err != nil {
		return nil, err
	}
	if d.thread, err = linux.NewThread(func() error {
		if cfg.NamespaceFD == 0 {
			return nil
		}
		return unix.Setns(cfg.NamespaceFD, unix.CLONE_NEWNET)
	}); err != nil {
		return nil, fmt.Errorf("enter the network namespace: %w", err)
	}
	if err = d.begin(text); err != nil {
		if d.nsLock != nil {
			err = errors.Join(err, d.nsLock.Close())
		}
		d.thread.Close()
		return nil, err
	}
	return d, nil
}

func (d *Daemon) begin(text string) error {
	if err := d.thread.Do(func() (err error) {
		d.nsLock, err = lockNamespace()
		return err
	}); err != nil {
		return err
	}
	if err := d.thread.Do(hashPorts); err != nil {
		return err
	}
	if err := os.WriteFile(d.conf(), []byte(text), 0o600); err != nil {
		return fmt.Errorf("cannot write BIRD's configuration: %w", err)
	}
	cmd, err := d.launch()
	if err != nil {
		return err
	}
	go d.supervise(cmd)
	return nil
}

func find(binary string) (string, error) {
	names := []string{binary}
	if binary == "" {
		names = []string{"bird", "/usr/sbin/bird"}
	}
	for _, n := range names {
		if p, err := exec.LookPath(n); err == nil {
			return p, nil
		}
	}
	return "", status.Errorf(status.Unavailable, "BIRD 2 is not installed (%s not found): install the package bird2", names[0])
}

func (d *Daemon) conf() string   { return filepath.Join(d.cfg.Dir, "bird.conf") }
func (d *Daemon) socket() string { return filepath.Join(d.cfg.Dir, "bird.ctl") }

// render generates the configuration and has BIRD check it in a temporary file next to the active
// one.
func (d *Daemon) render(t topology.Topology) (text string, err error) {
	if t, err = t.Normal(); err != nil {
		return "", err
	}
	if text, err = Configuration(t, d.cfg.Node); err != nil {
		return "", err
	}
	if err = checkMD5(t, d.cfg.Node); err != nil {
		return "", err
	}
	next := d.conf() + ".check"
	if err := os.WriteFile(next, []byte(text), 0o600); err != nil {
		return "", fmt.Errorf("cannot write BIRD's configuration: %w", err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), checkIn)
	defer cancel()
	out, cerr := exec.CommandContext(ctx, d.binary, "-p", "-c", next).CombinedOutput()
	if err := os.Remove(next); err != nil {
		return "", fmt.Errorf("cannot remove the checked configuration: %w", err)
	}
	if cerr != nil {
		return "", status.Errorf(status.Invalid, "BIRD rejected the configuration of %s: %s (%w)", d.cfg.Node, strings.TrimSpace(string(out)), cerr)
	}
	return text, nil
}

// running is a BIRD process.
type running struct {
	cmd  *exec.Cmd
	gone chan struct{} // closed when the process has exited
	err  error         // exit status; valid once gone is closed
}

// launch starts BIRD and waits until it responds.
func (d *Daemon) launch() (*running, error) {
	if err := os.Remove(d.socket()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("cannot remove BIRD's stale socket: %w", err)
	}
	out := &logWriter{log: d.cfg.Log.With("node", d.cfg.Node)}
	cmd := exec.Command(d.binary, "-f", "-c", d.conf(), "-s", d.socket())
	cmd.Stdout, cmd.Stderr = out, out
	// BIRD is terminated when the thread that started it exits, and that thread lives as long as d.
	// Unsupervised routes would be worse than no routes.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM, Setpgid: true}
	if err := d.thread.Do(cmd.Start); err != nil {
		return nil, status.Errorf(status.Unavailable, "cannot start BIRD: %w", err)
	}
	p := &running{cmd: cmd, gone: make(chan struct{})}
	go func() { defer close(p.gone); p.err = cmd.Wait() }()
	for end := time.Now().Add(readyIn); ; {
		_, err := d.command("show status")
		if err == nil {
			d.mu.Lock()
			d.pid = cmd.Process.Pid
			d.mu.Unlock()
			return p, nil
		}
		select {
		case <-p.gone:
			return nil, errors.Join(status.Errorf(status.Unavailable, "BIRD exited during startup (%v): %s", p.err, out.last()), d.cleanUp())
		case <-time.After(readyEvery):
			if time.Now().After(end) {
				return nil, errors.Join(status.Errorf(status.Timeout, "BIRD did not respond within %v: %w", readyIn, err), d.kill(p), d.cleanUp())
			}
		}
	}
}

// supervise restarts BIRD whenever it exits or hangs, until the daemon is closed.
func (d *Daemon) supervise(p *running) {
	defer close(d.done)
	t := time.NewTicker(watchEvery)
	defer t.Stop()
	wait := restartBackoff.First
	for {
		var why error
		select {
		case <-d.quit:
			d.closed = d.stop(p)
			return
		case <-p.gone:
			why = fmt.Errorf("BIRD exited unexpectedly: %v", p.err)
		case <-t.C:
			out, err := d.command("show protocols")
			if err == nil {
				err = d.nudge(out)
			}
			if err == nil {
				wait = restartBackoff.First
				continue
			} else {
				why = errors.Join(fmt.Errorf("BIRD does not respond: %w", err), d.kill(p))
			}
		}
		d.note(why)
		var ok bool
		if p, ok = d.relaunch(&wait); !ok {
			return
		}
	}
}

// nudge makes BIRD recompute the routes of an OSPF session that has no route to one of its
// neighbours. BIRD recomputes only when an announcement changes. A link that recovers before its
// loss was announced (which happens at most every 5 s) changes none, so it would stay unused until
// something else changes. Such an outage may be too short for this daemon to observe.
func (d *Daemon) nudge(protocols string) error {
	for _, s := range parseSessions(protocols) {
		if s.Kind != "OSPF" {
			continue
		}
		near, err := d.command("show ospf neighbors " + s.Name)
		var reached string
		if err == nil {
			reached, err = d.command("show ospf topology " + s.Name)
		}
		if status.Of(err) == status.Invalid {
			continue // the session has disappeared in the meantime
		}
		if err != nil {
			return err
		}
		if !unreached(near, reached) {
			continue
		}
		_, err = d.command("reload in " + s.Name)
		if status.Of(err) == status.Invalid {
			_, err = d.command("reload filters in " + s.Name) // the syntax of BIRD 3
		}
		if status.Of(err) == status.Invalid { // BIRD works otherwise
			d.cfg.Log.Warn("a recovered link may stay unused for a while", "session", s.Name, "err", err)
			err = nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// relaunch retries starting BIRD until it runs. It returns false if the daemon is closed first. A
// new BIRD adopts or removes the kernel routes that its predecessor left.
func (d *Daemon) relaunch(wait *time.Duration) (*running, bool) {
	for {
		p, err := d.launch()
		if err == nil {
			d.cfg.Log.Info("BIRD is running again", "node", d.cfg.Node)
			return p, true
		}
		d.note(err)
		select {
		case <-time.After(*wait):
			*wait = restartBackoff.Next(*wait)
		case <-d.quit:
			d.closed = d.cleanUp()
			return nil, false
		}
	}
}

func (d *Daemon) note(why error) {
	d.mu.Lock()
	d.pid, d.why = 0, why.Error()
	d.restarts++
	d.mu.Unlock()
	d.cfg.Log.Warn("restarting BIRD", "node", d.cfg.Node, "why", why)
	d.cfg.Retries.Remember(retry.Work{Kind: "bird"}, why)
}

// kill kills the process and waits for it to exit.
func (d *Daemon) kill(p *running) error {
	err := p.cmd.Process.Kill()
	if errors.Is(err, os.ErrProcessDone) {
		err = nil
	}
	<-p.gone
	return err
}

// stop shuts BIRD down gracefully, so that it removes its routes from the kernel and notifies its
// neighbours.
func (d *Daemon) stop(p *running) error {
	var errs []error
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		errs = append(errs, fmt.Errorf("cannot stop BIRD: %w", err))
	}
	select {
	case <-p.gone:
	case <-time.After(stopIn):
		errs = append(errs, d.kill(p))
	}
	return errors.Join(append(errs, d.cleanUp())...)
}

// cleanUp removes the socket and the routes that a killed BIRD leaves behind.
func (d *Daemon) cleanUp() error {
	return errors.Join(os.RemoveAll(d.socket()), d.thread.Do(flushRoutes))
}

// Apply switches to another topology without disturbing unchanged sessions and routes. A rejected
// topology changes nothing.
func (d *Daemon) Apply(t topology.Topology) error {
	d.applying.Lock()
	defer d.applying.Unlock()
	text, err := d.render(t)
	if err != nil {
		return err
	}
	next := d.conf() + ".new"
	if err := os.WriteFile(next, []byte(text), 0o600); err != nil {
		return fmt.Errorf("cannot write BIRD's configuration: %w", err)
	}
	if err := os.Rename(next, d.conf()); err != nil {
		return err
	}
	out, err := d.command("configure soft")
	if status.Of(err) == status.Invalid {
		return fmt.Errorf("the new configuration: %w", err)
	}
	if err != nil {
		return status.Errorf(status.Unavailable, "could not tell BIRD to reload; the new configuration takes effect when it restarts: %w", err)
	}
	if !strings.Contains(out, "Reconfigur") {
		return status.Errorf(status.Invalid, "BIRD rejected the new configuration: %s", strings.TrimSpace(out))
	}
	return nil
}

// Close stops BIRD and removes its routes. It leaves no process, socket or route behind.
func (d *Daemon) Close() error {
	d.once.Do(func() {
		close(d.quit)
		<-d.done
		d.closed = errors.Join(d.closed, d.nsLock.Close())
		d.thread.Close()
	})
	return d.closed
}

// hashPorts makes the kernel include ports in the multipath hash. Otherwise all connections between
// two hosts would use the same next hop.
func hashPorts() error {
	for _, family := range []string{"ipv4", "ipv6"} {
		name := "/proc/sys/net/" + family + "/fib_multipath_hash_policy"
		if err := os.WriteFile(name, []byte("1"), 0o644); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("cannot set the multipath hash policy: %w", err)
		}
	}
	return nil
}

// logWriter turns BIRD's output into log entries and keeps the most recent lines.
type logWriter struct {
	log *slog.Logger
	mu  sync.Mutex
	old []string // at most keepLines
}

const keepLines = 20

var _ io.Writer = (*logWriter)(nil)

func (w *logWriter) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for line := range strings.Lines(string(b)) {
		line = strings.TrimSpace(line)
		w.log.Warn("BIRD output", "line", line)
		w.old = append(w.old, line)
	}
	w.old = w.old[max(0, len(w.old)-keepLines):]
	return len(b), nil
}

func (w *logWriter) last() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Join(w.old, "; ")
}
