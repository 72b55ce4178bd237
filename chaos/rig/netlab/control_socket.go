// This file lets `cairn net lab` control a running lab through a Unix socket.

package netlab

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// request is one line of JSON that `cairn net lab` sends to a running lab.
type request struct {
	Do   string `json:"do"` // cut, silence, drop-data, narrow, heal, enter
	What string `json:"what"`
}

// answer is the one-line reply to a request.
type answer struct {
	Err       string      `json:"err,omitempty"`
	Kind      status.Kind `json:"kind,omitempty"`
	Namespace string      `json:"namespace,omitempty"` // for enter: path of the node's namespace
	Meta      string      `json:"meta,omitempty"`      // for enter: the cluster's metadata addresses
}

const askWait = 10 * time.Second

func socket(dir string) string { return filepath.Join(dir, "lab.sock") }

// Serve handles requests from other processes until ctx ends. The cluster may be nil.
func (l *Lab) Serve(ctx context.Context, c *Cluster) error {
	if err := os.Remove(socket(l.cfg.Dir)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	s, err := net.Listen("unix", socket(l.cfg.Dir))
	if err != nil {
		return fmt.Errorf("cannot listen on the lab's control socket: %w", err)
	}
	stop := context.AfterFunc(ctx, func() { _ = s.Close() })
	defer stop()
	if l.cfg.Ready != nil {
		l.cfg.Ready()
	}
	for {
		conn, err := s.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		l.answer(conn, c)
	}
}

// answer serves one connection. Connections are served one at a time.
func (l *Lab) answer(conn net.Conn, c *Cluster) {
	defer func() { _ = conn.Close() }() // the answer was written or the caller is gone
	if conn.SetDeadline(time.Now().Add(askWait)) != nil {
		return
	}
	var r request
	if json.NewDecoder(bufio.NewReader(conn)).Decode(&r) != nil {
		return
	}
	var a answer
	var err error
	if r.Do == "enter" {
		n := l.nodes[r.What]
		if n == nil {
			err = l.unknown(r.What)
		} else {
			a.Namespace = fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), int(n.fd))
		}
		if c != nil {
			a.Meta = c.Meta()
		}
	} else {
		err = l.Do(r.Do, r.What)
	}
	if err != nil {
		a.Err, a.Kind = err.Error(), status.Of(err)
	}
	_ = json.NewEncoder(conn).Encode(a) // fails only if the caller is gone
}

func (l *Lab) unknown(what string) error {
	return status.Errorf(status.NotFound, "the lab has no %q: it has %s, and links like host-1:spine-1", what, strings.Join(l.names(), ", "))
}

func (l *Lab) names() (out []string) {
	for _, n := range l.Topology.Nodes {
		out = append(out, n.Name)
	}
	return out
}

// Do cuts or heals a part of the lab by name: a link "host-1:spine-2", a spine,
// or a host.
//
//	cut        links lose their carrier: one, or all of a node
//	silence    a spine drops all its packets; its links stay up
//	drop-data  a spine drops forwarded packets; routing does not notice
//	narrow     a spine drops large forwarded packets
//	heal       undoes all of it; "all" for the whole lab
func (l *Lab) Do(what, part string) error {
	if !slices.Contains([]string{"cut", "silence", "drop-data", "narrow", "heal"}, what) {
		return status.Errorf(status.Invalid, "unknown action %q; use cut, silence, drop-data, narrow or heal", what)
	}
	links, spines := l.parts(part)
	if len(links) == 0 {
		return l.unknown(part)
	}
	if len(spines) == 0 && what != "cut" && what != "heal" {
		return status.Errorf(status.Invalid, "%s applies only to a spine, and %s is not one", what, part)
	}
	var errs []error
	for _, s := range spines {
		switch what {
		case "silence":
			errs = append(errs, l.Silence(s))
		case "drop-data":
			errs = append(errs, l.DropData(s))
		case "narrow":
			errs = append(errs, l.Narrow(s))
		case "heal":
			errs = append(errs, l.Heal(s))
		}
	}
	for _, k := range links {
		switch what {
		case "cut":
			errs = append(errs, l.LinkDown(k[0], k[1]))
		case "heal":
			errs = append(errs, l.LinkUp(k[0], k[1]))
		}
	}
	return errors.Join(errs...)
}

// parts resolves a name to links, as (host, spine), and spines.
func (l *Lab) parts(name string) (links [][2]int, spines []int) {
	host, spine, isLink := strings.Cut(name, ":")
	for s := 1; s <= l.cfg.Spines; s++ {
		sn := fmt.Sprintf("spine-%d", s)
		if name == sn || name == "all" {
			spines = append(spines, s)
		}
		for h := 1; h <= l.cfg.Hosts; h++ {
			hn := fmt.Sprintf("host-%d", h)
			if name == "all" || name == sn || name == hn || isLink && host == hn && spine == sn {
				links = append(links, [2]int{h, s})
			}
		}
	}
	return links, spines
}

// Ask sends an action to the lab that runs in dir.
func Ask(ctx context.Context, dir, do, what string) error {
	_, err := ask(ctx, dir, request{do, what})
	return err
}

// Enter returns the network namespace of a node of the lab in a directory, as a
// path, and the metadata nodes of its cluster ("" without one).
func Enter(ctx context.Context, dir, node string) (namespace, meta string, err error) {
	a, err := ask(ctx, dir, request{"enter", node})
	return a.Namespace, a.Meta, err
}

func ask(ctx context.Context, dir string, r request) (a answer, err error) {
	d := net.Dialer{Timeout: askWait}
	conn, err := d.DialContext(ctx, "unix", socket(dir))
	if err != nil {
		return a, status.Errorf(status.Unavailable, "no lab is running in %s; start one with `cairn net lab up --dir %s`", dir, dir)
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	if err := conn.SetDeadline(time.Now().Add(askWait)); err != nil {
		return a, err
	}
	if err := json.NewEncoder(conn).Encode(r); err != nil {
		return a, fmt.Errorf("cannot send the request to the lab: %w", err)
	}
	if err := json.NewDecoder(conn).Decode(&a); err != nil {
		return a, fmt.Errorf("no reply from the lab: %w", err)
	}
	return a, status.New(a.Kind, a.Err)
}
