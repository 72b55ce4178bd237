// Package units reads and writes sizes, times, counts and lists as people do.
//
// Duty: text in both directions, and the flags of these kinds.
// Layer: F1. It knows nothing of what is counted.
package units

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/sizes"
	"github.com/cairnstore/cairn/proto/status"
)

// ParseSize reads a size of storage. A few bytes without a unit are a slip of the hand.
func ParseSize(s string) (uint64, error) {
	n, unit, ok := sizes.Parse(s)
	if !ok {
		return 0, status.Errorf(status.Invalid, "%q is not a size: write a number and its unit, as in 512M, 1.5G or 1T", s)
	}
	if n > 0 && n < ids.BlockSize && !unit {
		return 0, status.Errorf(status.Invalid, "%q is %d bytes, which is no multiple of 4096: write its unit, as in %[2]dM or %[2]dG", s, n)
	}
	return n, nil
}

// Some names the first of many.
func Some(names []string) string {
	const most = 5
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}

// Time writes a moment with its zone, to the second.
func Time(ns int64) string {
	if ns == 0 {
		return "-"
	}
	return time.Unix(0, ns).Format(time.RFC3339)
}

// Count writes a number of things.
func Count(n int, one string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %ss", n, one)
}

func Dash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// Shown writes a text that people have given as one word: it can neither look like something
// else in a line nor speak to the terminal.
func Shown(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return r == ' ' || r == '"' || !unicode.IsPrint(r) }) {
		return strconv.Quote(text)
	}
	return text
}

// span is a flag's time as people type it.
type span struct {
	d      *time.Duration
	signed bool // less than nothing has a meaning, as "never"
}

var _ pflag.Value = span{}

func (s span) String() string { return s.d.String() }

// Type implements pflag.Value.
func (span) Type() string { return "duration" }

// Set implements pflag.Value.
func (s span) Set(text string) error {
	d, err := ParseSpan(text)
	if err == nil && d < 0 && !s.signed {
		err = errors.New("a time cannot be negative")
	}
	if err == nil {
		*s.d = d
	}
	return err
}

// SpanVar registers a flag for a time of 0 or more.
func SpanVar(f *pflag.FlagSet, d *time.Duration, name string, value time.Duration, usage string) {
	*d = value
	f.Var(span{d: d}, name, usage)
}

// SignedVar registers a flag for a time for which -1ms means never.
func SignedVar(f *pflag.FlagSet, d *time.Duration, name string, usage string) {
	*d = 0
	f.Var(span{d, true}, name, usage)
}

// spanPart is one number with its unit.
var spanPart = regexp.MustCompile(`^([0-9]+(?:\.[0-9]*)?|\.[0-9]+) ?([a-zµμ]+) ?`)

// spanUnits are the units, in those that Go reads, and how many of them.
var spanUnits = map[string]struct {
	unit string
	n    time.Duration
}{
	"ns": {"ns", 1}, "us": {"us", 1}, "µs": {"us", 1}, "μs": {"us", 1}, "ms": {"ms", 1},
	"s": {"s", 1}, "sec": {"s", 1}, "second": {"s", 1}, "seconds": {"s", 1},
	"m": {"m", 1}, "min": {"m", 1}, "minute": {"m", 1}, "minutes": {"m", 1},
	"h": {"h", 1}, "hour": {"h", 1}, "hours": {"h", 1},
	"d": {"h", 24}, "day": {"h", 24}, "days": {"h", 24},
	"w": {"h", 7 * 24}, "week": {"h", 7 * 24}, "weeks": {"h", 7 * 24},
}

// ParseSpan reads 30s, 1h30m, 7d or 2 weeks.
func ParseSpan(text string) (time.Duration, error) {
	wrong := fmt.Errorf("%q is not a time: write a number and its unit, as in 30s, 10m, 12h or 7d", text)
	rest := strings.TrimSpace(text)
	if rest == "0" {
		return 0, nil
	}
	sign := time.Duration(1)
	if r, ok := strings.CutPrefix(rest, "-"); ok {
		rest, sign = r, -1
	}
	sum := time.Duration(0)
	for first := true; first || rest != ""; first = false {
		m := spanPart.FindStringSubmatch(rest)
		if m == nil {
			return 0, wrong
		}
		rest = rest[len(m[0]):]
		u, ok := spanUnits[m[2]]
		if !ok {
			return 0, wrong
		}
		d, err := time.ParseDuration(m[1] + u.unit)
		if err != nil || d > math.MaxInt64/u.n || sum > math.MaxInt64-d*u.n {
			return 0, fmt.Errorf("%q is longer than anything cairn counts", text)
		}
		sum += d * u.n
	}
	return sign * sum, nil
}

// Seconds rounds up: a time that was asked for is never none.
func Seconds(d time.Duration) int64 { return int64((d + time.Second - 1) / time.Second) }

// Milliseconds rounds up too, and has room in 32 bits for what is refused as too much.
func Milliseconds(d time.Duration) uint32 {
	return uint32(min((d.Microseconds()+999)/1000, math.MaxUint32))
}

// ParseRate reads bytes a second: 100M, or 100MB/s.
func ParseRate(text string) (uint64, error) {
	bare := strings.TrimSpace(text)
	if low := strings.ToLower(bare); strings.HasSuffix(bare, "b/s") || strings.HasSuffix(low, "bps") || strings.Contains(low, "bit") {
		return 0, status.Errorf(status.Invalid, "%q counts bits: write bytes a second, as in 100M, which is about a gigabit", text)
	}
	return ParseSize(strings.TrimSuffix(bare, "/s"))
}

// size is a flag's bytes, or bytes a second, as people type them.
type size struct {
	n     *uint64
	parse func(string) (uint64, error)
	text  string
}

var _ pflag.Value = (*size)(nil)

func (s *size) String() string { return s.text }

// Type implements pflag.Value.
func (*size) Type() string { return "string" }

// Set implements pflag.Value.
func (s *size) Set(text string) (err error) {
	s.text = text
	return ParseInto(s.n, text, s.parse)
}

// SizeVar registers a flag for a size, which is value, read already, if it is not given.
func SizeVar(f *pflag.FlagSet, n *uint64, name, value, usage string) {
	sizeVar(f, &size{n: n, parse: ParseSize}, name, value, usage)
}

// RateVar registers a flag for bytes a second.
func RateVar(f *pflag.FlagSet, n *uint64, name, value, usage string) {
	sizeVar(f, &size{n: n, parse: ParseRate}, name, value, usage)
}

func sizeVar(f *pflag.FlagSet, s *size, name, value, usage string) {
	if err := s.Set(value); err != nil {
		panic(err) // a mistake in this program
	}
	f.Var(s, name, usage)
}

// ParseInto reads a size, or a rate, that need not be given.
func ParseInto(n *uint64, text string, parse func(string) (uint64, error)) (err error) {
	if text != "" {
		*n, err = parse(text)
	}
	return err
}
