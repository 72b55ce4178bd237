package place

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/internal/text"
)

// This file reads and writes trace files. A trace file is text, with one
// event per line in time order:
//
//	# a comment
//	host NAME RACK CPU MEMORY             before all events; CPU in millicores, memory in bytes
//	TIME vm NAME CPU MEMORY LIFE TENANT CLASS DATA…
//	TIME fail|return|drain|resume HOST…   hosts by index, from 0
//	TIME rebalance
//
// TIME and LIFE are in milliseconds, and LIFE 0 means until the end. TENANT may be "-". Each DATA
// is a part of the VM's data, written HOST,HOST,…:HEAT:BYTES: the hosts with a replica, the bytes
// read per second, and the size.

// Limits of a trace file.
const (
	maxTraceHosts  = 100_000
	maxTraceEvents = 10_000_000
	maxTraceLine   = 1 << 20
)

// Write writes the trace in the trace file format.
func (t *Trace) Write(w io.Writer) error {
	b := bufio.NewWriter(w)
	fmt.Fprintf(b, "# trace %s, seed %d\n", t.Name, t.Seed)
	for _, h := range t.Hosts {
		fmt.Fprintf(b, "host %s %s %d %d\n", h.Name, h.Rack, h.CPU, h.Memory)
	}
	for _, e := range t.Events {
		fmt.Fprintf(b, "%d %s", e.AtMs, e.Kind)
		if e.Kind == Arrive {
			tenant := cmp.Or(e.Tenant, "-")
			fmt.Fprintf(b, " %s %d %d %d %s %d", e.VM, e.CPU, e.Memory, e.LifeMs, tenant, e.Class)
			for _, d := range e.Data {
				fmt.Fprintf(b, " %s:%g:%d", join(d.Hosts, ","), d.Heat, d.Bytes)
			}
		} else if len(e.Hosts) > 0 {
			fmt.Fprintf(b, " %s", join(e.Hosts, " "))
		}
		fmt.Fprintln(b)
	}
	return b.Flush() // also returns any error from the writes above
}

func join(ns []int, sep string) string {
	var out []string
	for _, n := range ns {
		out = append(out, strconv.Itoa(n))
	}
	return strings.Join(out, sep)
}

// Read reads a trace file.
func Read(r io.Reader, name string) (*Trace, error) {
	t := &Trace{Name: name, Seed: 1}
	s := bufio.NewScanner(text.Reader(r))
	s.Buffer(nil, maxTraceLine)
	for n := 1; s.Scan(); n++ {
		f := strings.Fields(s.Text())
		if len(f) == 0 || strings.HasPrefix(f[0], "#") {
			continue
		}
		if err := t.line(f); err != nil {
			return nil, fmt.Errorf("trace %s, line %d: %w", name, n, err)
		}
	}
	if err := s.Err(); err != nil {
		return nil, fmt.Errorf("trace %s: %w", name, err)
	}
	if len(t.Hosts) == 0 {
		return nil, fmt.Errorf("trace %s has no hosts", name)
	}
	return t, nil
}

// fields parses numbers and keeps the first error.
type fields struct{ err error }

func (f *fields) uint(s string) uint64 {
	n, err := strconv.ParseUint(s, 10, 62)
	if err != nil && f.err == nil {
		f.err = fmt.Errorf("%q is not a non-negative number", s)
	}
	return n
}

func (t *Trace) line(f []string) error {
	var in fields
	if f[0] == "host" {
		if len(f) != 5 || len(t.Events) > 0 || len(t.Hosts) >= maxTraceHosts {
			return fmt.Errorf("expected `host NAME RACK CPU MEMORY`, before all events and at most %d times", maxTraceHosts)
		}
		h := Host{Name: f[1], Rack: f[2], CPU: in.uint(f[3]), Memory: in.uint(f[4])}
		if in.err == nil && (h.CPU == 0 || h.Memory == 0) {
			return fmt.Errorf("host %s has no CPU or no memory", h.Name)
		}
		t.Hosts = append(t.Hosts, h)
		return in.err
	}
	if len(f) < 2 || len(t.Events) >= maxTraceEvents {
		return fmt.Errorf("expected `TIME KIND …`, and at most %d events", maxTraceEvents)
	}
	e := Event{AtMs: int64(in.uint(f[0])), Kind: Kind(f[1])}
	if n := len(t.Events); n > 0 && t.Events[n-1].AtMs > e.AtMs {
		return fmt.Errorf("time goes back from %d to %d", t.Events[n-1].AtMs, e.AtMs)
	}
	var err error
	switch e.Kind {
	case Arrive:
		err = t.arrival(&e, f[2:], &in)
	case Fail, Return, Drain, Resume, Rebalance:
		e.Hosts, err = t.hosts(f[2:], &in)
	default:
		err = fmt.Errorf("unknown event %q: use vm, fail, return, drain, resume or rebalance", f[1])
	}
	t.Events = append(t.Events, e)
	if err == nil {
		err = in.err
	}
	return err
}

func (t *Trace) arrival(e *Event, f []string, in *fields) error {
	if len(f) < 6 {
		return fmt.Errorf("expected `TIME vm NAME CPU MEMORY LIFE TENANT CLASS DATA…`")
	}
	e.VM, e.CPU, e.Memory, e.LifeMs = f[0], in.uint(f[1]), in.uint(f[2]), int64(in.uint(f[3]))
	if e.Tenant = f[4]; e.Tenant == "-" {
		e.Tenant = ""
	}
	class, err := strconv.Atoi(f[5])
	if err != nil {
		return fmt.Errorf("class %q is not a number", f[5])
	}
	e.Class = class
	for _, d := range f[6:] {
		p := strings.Split(d, ":")
		if len(p) != 3 {
			return fmt.Errorf("data %q is not HOST,HOST,…:HEAT:BYTES", d)
		}
		hosts, err := t.hosts(strings.Split(p[0], ","), in)
		if err != nil {
			return err
		}
		heat, err := strconv.ParseFloat(p[1], 64)
		if err != nil || !(heat >= 0 && heat < 1e18) {
			return fmt.Errorf("heat %q is not a non-negative number", p[1])
		}
		e.Data = append(e.Data, Data{hosts, heat, in.uint(p[2])})
	}
	return nil
}

func (t *Trace) hosts(f []string, in *fields) ([]int, error) {
	var out []int
	for _, s := range f {
		n := in.uint(s)
		if in.err == nil && n >= uint64(len(t.Hosts)) {
			return nil, fmt.Errorf("there is no host %d: the trace has %d", n, len(t.Hosts))
		}
		out = append(out, int(n))
	}
	return out, in.err
}
