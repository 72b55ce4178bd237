// Package agent manages the storage network of one node: its addresses, static routes and routing
// daemon, and a log of network events.
//
// An Agent takes the desired state from netplane/topology, maintains it with netplane/internal/kernel and
// runs netplane/bird. It also persists the routes that users add, and records events in order with
// their causes. It does not compute routes, open data connections (see netplane/link) or serve
// requests (see cmd/cairn).
package agent

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/netplane"
	"github.com/cairnstore/cairn/netplane/bird"
	"github.com/cairnstore/cairn/netplane/internal/kernel"
	"github.com/cairnstore/cairn/netplane/topology"
	"github.com/cairnstore/cairn/proto/status"
)

// Config identifies the node and its topology.
type Config struct {
	Dir         string // holds added routes and the routing daemon's files; created if missing
	Topology    topology.Topology
	Node        string
	NamespaceFD int          // network namespace descriptor, still owned by the caller; 0: the process's namespace
	Log         *slog.Logger // nil: no log
	Retries     *retry.Set   // lists restarts of the routing daemon; may be nil
}

// Agent runs until it is closed. Its methods may be called concurrently.
type Agent struct {
	cfg    Config
	kernel *kernel.Reconciler
	bird   *bird.Daemon // nil: static routes only
	quit   chan struct{}
	wg     sync.WaitGroup
	events journal

	mu    sync.Mutex // guards the fields below and serialises changes
	top   topology.Topology
	added []netplane.Route
}

// Start applies the topology and returns once the routing daemon responds. An invalid topology
// changes nothing.
func Start(cfg Config) (a *Agent, err error) {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	cfg.Log = cfg.Log.With("node", cfg.Node)
	a = &Agent{cfg: cfg, quit: make(chan struct{})}
	if a.top, err = cfg.Topology.Normal(); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the network directory: %w", err)
	}
	if a.added, err = readAdded(a.file()); err != nil {
		return nil, err
	}
	want, err := a.top.Wanted(cfg.Node, a.added)
	if err != nil {
		return nil, err
	}
	if a.top.Protocol != topology.Static { // BIRD locks the namespace, so a second agent fails before it changes anything
		if a.bird, err = bird.Start(bird.Config{Dir: cfg.Dir, Topology: a.top, Node: cfg.Node, NamespaceFD: cfg.NamespaceFD, Log: cfg.Log, Retries: cfg.Retries}); err != nil {
			return nil, err
		}
	}
	if a.kernel, err = kernel.New(kernel.Config{NamespaceFD: cfg.NamespaceFD, Log: cfg.Log, Observe: a.changed}); err == nil {
		_, err = a.kernel.Apply(want)
	}
	if err != nil {
		return nil, errors.Join(err, a.Close())
	}
	a.wg.Go(a.watch)
	return a, nil
}

// Close stops the routing daemon. Addresses and static routes remain, so that this host's existing
// connections continue.
func (a *Agent) Close() error {
	close(a.quit)
	a.wg.Wait()
	var errs []error
	if a.bird != nil {
		errs = append(errs, a.bird.Close())
	}
	if a.kernel != nil {
		errs = append(errs, a.kernel.Close())
	}
	return errors.Join(errs...)
}

func (a *Agent) file() string { return filepath.Join(a.cfg.Dir, "routes.json") }

// Apply switches to another topology without disturbing unchanged sessions and routes. Switching to
// or from Static requires a restart.
func (a *Agent) Apply(t topology.Topology) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	t, err := t.Normal()
	if err != nil {
		return err
	}
	if (t.Protocol == topology.Static) != (a.bird == nil) {
		return status.Errorf(status.Unsupported, "protocol: cannot change from %s to %s while the node is running; restart the node", a.top.Protocol, t.Protocol)
	}
	want, err := t.Wanted(a.cfg.Node, a.added)
	if err != nil {
		return err
	}
	if a.bird != nil {
		if err := a.bird.Apply(t); err != nil {
			return err
		}
	}
	a.top = t
	a.events.add("the topology was changed", "requested")
	_, err = a.kernel.Apply(want)
	return err
}

// AddRoute adds a route, or replaces the added route with the same destination. On success the
// route is in the kernel and persists across restarts.
func (a *Agent) AddRoute(r netplane.Route) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	added := slices.DeleteFunc(slices.Clone(a.added), func(o netplane.Route) bool { return o.To == r.To })
	return a.setAdded(append(added, r), "add route "+r.String())
}

// RemoveRoute removes a route added by AddRoute. For any other route it returns status.NotFound.
func (a *Agent) RemoveRoute(to netip.Prefix) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	added := slices.DeleteFunc(slices.Clone(a.added), func(o netplane.Route) bool { return o.To == to })
	if len(added) == len(a.added) {
		return status.Errorf(status.NotFound, "no route to %v was added on this host; `cairn route ls` lists the routes, and those from the "+
			"topology or the routing daemon cannot be removed manually", to)
	}
	return a.setAdded(added, "remove route "+to.String())
}

func (a *Agent) setAdded(added []netplane.Route, what string) error {
	want, err := a.top.Wanted(a.cfg.Node, added)
	if err != nil {
		return err
	}
	if err := writeAdded(a.file(), added); err != nil {
		return err
	}
	a.added = added
	a.events.add(what, "requested")
	_, err = a.kernel.Apply(want)
	return err
}

func readAdded(file string) (routes []netplane.Route, err error) {
	b, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the added routes: %w", err)
	}
	if err := json.Unmarshal(b, &routes); err != nil {
		return nil, status.Errorf(status.Corrupt, "%s is corrupt (%w): move it away and add the routes again", file, err)
	}
	return routes, nil
}

func writeAdded(file string, routes []netplane.Route) error {
	b, err := json.MarshalIndent(routes, "", "  ")
	if err != nil {
		return err
	}
	if err := linux.Replace(file, b); err != nil {
		return fmt.Errorf("cannot save the added routes: %w", err)
	}
	return nil
}

// ParseRoute parses "TO [via ADDR] dev LINK [nexthop via ADDR dev LINK]…", the syntax of
// ip-route(8). Errors are status.Invalid.
func ParseRoute(words []string) (r netplane.Route, err error) {
	words = strings.Fields(strings.Join(words, " "))
	if len(words) == 0 {
		return r, status.Errorf(status.Invalid, "a route must begin with its destination, for example: 10.255.0.2/32 via 10.101.1.0 dev s1")
	}
	if r.To, err = ParseDestination(words[0]); err != nil {
		return r, err
	}
	h, open := netplane.Hop{}, false
	for i := 1; i < len(words); i += 2 {
		if words[i] == "nexthop" {
			i--
			if open {
				r.Hops = append(r.Hops, h)
			}
			h, open = netplane.Hop{}, false
			continue
		}
		if i+1 == len(words) {
			return r, status.Errorf(status.Invalid, "%q needs a value", words[i])
		}
		switch words[i] {
		case "via":
			if h.Via, err = netip.ParseAddr(words[i+1]); err != nil {
				return r, status.Errorf(status.Invalid, "via %q is not a valid address", words[i+1])
			}
		case "dev":
			h.Link = words[i+1]
		default:
			return r, status.Errorf(status.Invalid, "unknown route keyword %q: use via, dev and nexthop", words[i])
		}
		open = true
	}
	if open {
		r.Hops = append(r.Hops, h)
	}
	return r, nil
}

// ParseDestination parses a prefix, or a bare address as a host route. Errors are status.Invalid.
func ParseDestination(s string) (netip.Prefix, error) {
	if a, err := netip.ParseAddr(s); err == nil {
		return netip.PrefixFrom(a, a.BitLen()), nil
	}
	p, err := netip.ParsePrefix(s)
	if err != nil {
		return p, status.Errorf(status.Invalid, "%q is not a valid destination; use a prefix such as 10.255.0.2/32", s)
	}
	return p, nil
}

// watchEvery is the interval at which sessions and next hops are checked for changes.
const watchEvery = 500 * time.Millisecond
