// Package units parses and formats sizes, durations, counts and lists for users, and provides
// command-line flags for them.
package units

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/internal/sizes"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// ParseSize parses a storage size. It refuses a few bytes without a unit, which is almost certainly
// a typo.
func ParseSize(s string) (uint64, error) {
	n, unit, ok := sizes.Parse(s)
	if !ok {
		return 0, status.Errorf(status.Invalid, "%q is not a valid size: use a number and a unit, as in 512M, 1.5G or 1T", s)
	}
	if n > 0 && n < ids.BlockSize && !unit {
		return 0, status.Errorf(status.Invalid, "%q is %d bytes, which is not a multiple of 4096: add a unit, as in %[2]dM or %[2]dG", s, n)
	}
	return n, nil
}

// Some lists the first few names, and counts the rest.
func Some(names []string) string {
	const most = 5
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}

// Time formats a time in RFC 3339, or as "-" if it is zero.
func Time(ns int64) string {
	if ns == 0 {
		return "-"
	}
	return time.Unix(0, ns).Format(time.RFC3339)
}

// Count formats a number with a noun in the singular or plural.
func Count[N ~int | ~int32 | ~int64 | ~uint32 | ~uint64](n N, one string) string {
	if n == 1 {
		return "1 " + one
	}
	if strings.HasSuffix(one, "ch") {
		return fmt.Sprintf("%d %ses", n, one)
	}
	return fmt.Sprintf("%d %ss", n, one)
}

// Span formats a duration as a user would type it: 90d, not 2160h0m0s.
func Span(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d == 0:
		return "0s"
	case d%day == 0:
		return fmt.Sprintf("%dd", d/day)
	case d%time.Hour == 0:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d%time.Minute == 0:
		return fmt.Sprintf("%dm", d/time.Minute)
	}
	return d.String()
}

// Dash returns s, or "-" if s is empty.
func Dash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// Shown quotes user-supplied text if necessary, so that it stays one word and cannot send control
// sequences to the terminal.
func Shown(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return r == ' ' || r == '"' || !unicode.IsPrint(r) }) {
		return strconv.Quote(text)
	}
	return text
}

// span is a duration flag.
type span struct {
	d      *time.Duration
	signed bool // negative values are allowed, and mean "never"
}

var _ pflag.Value = span{}

func (s span) String() string { return s.d.String() }

// Type implements pflag.Value.
func (span) Type() string { return "duration" }

// Set implements pflag.Value.
func (s span) Set(text string) error {
	d, err := ParseSpan(text)
	if err == nil && d < 0 && !s.signed {
		err = errors.New("a duration cannot be negative")
	}
	if err == nil {
		*s.d = d
	}
	return err
}

// SpanVar registers a flag for a non-negative duration.
func SpanVar(f *pflag.FlagSet, d *time.Duration, name string, value time.Duration, usage string) {
	*d = value
	f.Var(span{d: d}, name, usage)
}

// SignedVar registers a flag for a duration where -1ms means never.
func SignedVar(f *pflag.FlagSet, d *time.Duration, name string, usage string) {
	*d = 0
	f.Var(span{d, true}, name, usage)
}

// spanPart matches one number with its unit.
var spanPart = lazy.Regexp(`^([0-9]+(?:\.[0-9]*)?|\.[0-9]+) ?([a-zµμ]+) ?`)

// spanUnits maps each unit to a multiple of one that time.ParseDuration knows.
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

// ParseSpan parses a duration such as 30s, 1h30m, 7d or 2 weeks.
func ParseSpan(text string) (time.Duration, error) {
	wrong := fmt.Errorf("%q is not a valid duration: use a number and a unit, as in 30s, 10m, 12h or 7d", text)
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
		m := spanPart().FindStringSubmatch(rest)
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
			return 0, fmt.Errorf("%q is too long a duration", text)
		}
		sum += d * u.n
	}
	return sign * sum, nil
}

// Seconds rounds up, so that a positive duration never becomes zero.
func Seconds(d time.Duration) int64 { return int64((d + time.Second - 1) / time.Second) }

// ParseRate parses bytes per second, such as 100M or 100MB/s.
func ParseRate(text string) (uint64, error) {
	bare := strings.TrimSpace(text)
	if low := strings.ToLower(bare); strings.HasSuffix(bare, "b/s") || strings.HasSuffix(low, "bps") || strings.Contains(low, "bit") {
		return 0, status.Errorf(status.Invalid, "%q is in bits: use bytes per second, as in 100M, which is about one gigabit", text)
	}
	return ParseSize(strings.TrimSuffix(bare, "/s"))
}

// size is a flag for bytes, or bytes per second.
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

// SizeVar registers a flag for a size. The default value is parsed immediately.
func SizeVar(f *pflag.FlagSet, n *uint64, name, value, usage string) {
	sizeVar(f, &size{n: n, parse: ParseSize}, name, value, usage)
}

// RateVar registers a flag for bytes per second.
func RateVar(f *pflag.FlagSet, n *uint64, name, value, usage string) {
	sizeVar(f, &size{n: n, parse: ParseRate}, name, value, usage)
}

func sizeVar(f *pflag.FlagSet, s *size, name, value, usage string) {
	if err := s.Set(value); err != nil {
		panic(err) // a programming error
	}
	f.Var(s, name, usage)
}

// ParseInto parses an optional size or rate into n. Empty text leaves n unchanged.
func ParseInto(n *uint64, text string, parse func(string) (uint64, error)) (err error) {
	if text != "" {
		*n, err = parse(text)
	}
	return err
}
