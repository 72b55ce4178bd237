// This file implements the client for BIRD's control socket.

package bird

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// maxAnswer limits the number of lines in one reply on the control socket.
const maxAnswer = 100_000

// Session is a routing session as reported by BIRD.
type Session struct {
	_ struct{} `doc:"a session of a routing protocol"`

	Name  string `json:"name" doc:"name"` // to_PEER_4, rip4, ospf6 …
	Kind  string `json:"kind" doc:"BGP, OSPF, RIP or BFD"`
	State string `json:"state" doc:"up, start or down"`
	Since string `json:"since" doc:"when it began"`
	Info  string `json:"info" doc:"the protocol's own state, such as Established"`
}

// Status is the state of a Daemon and its BIRD process.
type Status struct {
	Node     string    `json:"node"`
	Pid      int       `json:"pid"` // 0: not running
	Restarts int       `json:"restarts"`
	Why      string    `json:"why"` // reason for the last restart
	Sessions []Session `json:"sessions"`
}

// Status reads the state over the control socket.
func (d *Daemon) Status() (Status, error) {
	d.mu.Lock()
	st := Status{Node: d.cfg.Node, Pid: d.pid, Restarts: d.restarts, Why: d.why}
	d.mu.Unlock()
	out, err := d.command("show protocols")
	st.Sessions = parseSessions(out)
	return st, err
}

// command sends one command and returns the text of the reply.
func (d *Daemon) command(command string) (text string, err error) {
	c, err := net.DialTimeout("unix", d.socket(), answerIn)
	if err != nil {
		return "", status.Errorf(status.Unavailable, "cannot connect to BIRD's control socket: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	if err := c.SetDeadline(time.Now().Add(answerIn)); err != nil {
		return "", err
	}
	in := bufio.NewReader(c)
	if _, err := readReply(in); err != nil { // the greeting
		return "", err
	}
	if _, err := fmt.Fprintln(c, command); err != nil {
		return "", status.Errorf(status.Unavailable, "cannot send a command to BIRD: %w", err)
	}
	return readReply(in)
}

// readReply reads one reply, which consists of lines "NNNN-text" (more follow), " text" (continuation)
// and "NNNN text" (last line). Codes from 8000 up are errors (see BIRD's doc/reply_codes); their
// text is returned as a status.Invalid error.
func readReply(in *bufio.Reader) (string, error) {
	var b strings.Builder
	for range maxAnswer {
		line, err := in.ReadString('\n')
		if err != nil {
			return "", status.Errorf(status.Unavailable, "no reply from BIRD: %w", err)
		}
		if line[0] == ' ' || line[0] == '+' {
			b.WriteString(line[1:])
			continue
		}
		if len(line) < 6 {
			return "", status.Errorf(status.Corrupt, "malformed reply from BIRD: %q", line)
		}
		b.WriteString(line[5:])
		if line[4] == ' ' && line[0] >= '8' {
			return "", status.Errorf(status.Invalid, "BIRD rejected the command: %s", strings.TrimSpace(b.String()))
		}
		if line[4] == ' ' {
			return b.String(), nil
		}
	}
	return "", status.Errorf(status.TooBig, "BIRD's reply has more than %d lines", maxAnswer)
}

// parseSessions returns the rows of "show protocols" that describe sessions with neighbours.
func parseSessions(text string) (out []Session) {
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		if len(f) < 5 {
			continue
		}
		switch f[1] {
		case "BGP", "OSPF", "RIP", "RIPng", "BFD":
			out = append(out, Session{Name: f[0], Kind: f[1], State: f[3], Since: f[4], Info: strings.Join(f[5:], " ")})
		}
	}
	return out
}

// unreached reports whether a neighbour that "show ospf neighbors" lists in state Full,
//
//	Router ID   Pri  State     DTime  Interface  Router IP
//	10.255.1.2    1  Full/PtP  3.880  s2         10.102.2.0
//
// is missing from "show ospf topology", which lists the reachable routers.
func unreached(neighbours, topology string) bool {
	for line := range strings.Lines(neighbours) {
		if f := strings.Fields(line); len(f) == 6 && strings.HasPrefix(f[2], "Full/") && !strings.Contains(topology, "router "+f[0]+"\n") {
			return true
		}
	}
	return false
}

// flushRoutes removes BIRD's routes from the calling thread's network namespace.
func flushRoutes() (err error) {
	h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("open a netlink socket: %w", err)
	}
	defer h.Close()
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		routes, err := h.RouteListFiltered(family, &netlink.Route{Protocol: KernelProtocol}, netlink.RT_FILTER_PROTOCOL)
		if err != nil {
			return fmt.Errorf("list BIRD's routes: %w", err)
		}
		for _, r := range routes {
			if r.Priority != KernelMetric {
				continue
			}
			if err := h.RouteDel(&r); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("remove BIRD's leftover route to %v: %w", r.Dst, err)
			}
		}
	}
	return nil
}
