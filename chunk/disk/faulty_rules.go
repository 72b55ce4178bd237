package disk

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// Rules describe the faults that a Faulty disk injects. The text form has one rule per line, or
// several separated by ';'. A '#' followed by a space starts a comment. The first rule that matches
// an operation applies. A durable write is never cached, and rules about syncs apply to it too.
//
//	rule   = kind [which] [where] effect
//	kind   = read | write | sync | discard | allocate | any
//	which  = #N | #N..M | #N.. | every N | P%     (counted among operations that match kind and where)
//	where  = at OFF..OFF                          (overlaps these bytes; K, M, G, T are binary)
//	effect = fails ERRNO      returns an error and does nothing
//	       | lost             succeeds but does nothing                (write, sync, discard)
//	       | misdirected N    is performed N bytes further on          (read, write)
//	       | flips N          inverts bit N of the data                (read, write)
//	       | torn N           writes only the first N bytes, then EIO  (write)
//	       | slow DURATION    is delayed by DURATION
//	       | hangs            is delayed until the rules change or the disk is closed
//	       | cached           succeeds, but is performed only at the next sync, so
//	                          killing the process acts like a power cut (write)
//	       | tears            like cached, but a prefix or suffix is written immediately (write)
//
// For example:
//
//	write #7 fails EIO
//	sync #1 fails EIO
//	read at 1M..2M flips 13
//	any 1% slow 20ms
type Rules []Rule

// Rule is one parsed rule.
type Rule struct {
	Any         bool // matches every kind
	Kind        Kind
	First, Last uint64 // range of matching operations, 1 ≤ First ≤ Last
	Every       uint64 // if > 0, only every Every-th operation
	Percent     float64
	From, To    int64 // byte range, From < To; To == 0 means the whole disk
	Effect      Effect
	Errno       syscall.Errno
	N           int64 // argument of misdirected (bytes), flips (bit) and torn (bytes)
	Delay       time.Duration
}

func (r Rule) caches() bool { return r.Effect == Cached || r.Effect == Tears }

// Effect is the fault that a rule injects.
type Effect uint8

// The effects.
const (
	Fails Effect = iota
	Lost
	Misdirected
	Flips
	Torn
	Slow
	Hangs
	Cached
	Tears
)

var effectNames = [...]string{Fails: "fails", Lost: "lost", Misdirected: "misdirected", Flips: "flips", Torn: "torn", Slow: "slow", Hangs: "hangs", Cached: "cached", Tears: "tears"}

// String returns the effect's keyword.
func (e Effect) String() string { return effectNames[e] }

// errnos are the errors that a rule may inject.
var errnos = map[string]syscall.Errno{"EIO": syscall.EIO, "ENOSPC": syscall.ENOSPC, "EDQUOT": syscall.EDQUOT, "EINVAL": syscall.EINVAL,
	"EROFS": syscall.EROFS, "EOPNOTSUPP": syscall.EOPNOTSUPP, "ENXIO": syscall.ENXIO, "ENODEV": syscall.ENODEV,
	"ENOMEM": syscall.ENOMEM, "EBADF": syscall.EBADF, "ETIMEDOUT": syscall.ETIMEDOUT, "EREMOTEIO": syscall.EREMOTEIO}

const (
	maxRules     = 256
	maxRulesText = 64 << 10
	maxDelay     = time.Hour
)

// ParseRules parses rules. Its errors are status.Invalid and name the offending rule and word.
func ParseRules(text string) (Rules, error) {
	if len(text) > maxRulesText {
		return nil, status.Errorf(status.Invalid, "disk rules are %d bytes long; the maximum is %d", len(text), maxRulesText)
	}
	var out Rules
	for _, line := range strings.FieldsFunc(text, func(r rune) bool { return r == '\n' || r == ';' }) {
		w := strings.Fields(line)
		if i := slices.Index(w, "#"); i >= 0 {
			w = w[:i]
		}
		if len(w) == 0 {
			continue
		}
		r, err := parseRule(w)
		if err != nil {
			return nil, status.Errorf(status.Invalid, "disk rule %q: %w", strings.TrimSpace(line), err)
		}
		if out = append(out, r); len(out) > maxRules {
			return nil, status.Errorf(status.Invalid, "more than %d disk rules", maxRules)
		}
	}
	return out, nil
}

// words holds the unparsed words of a rule.
type words []string

func (w *words) next(what string) (string, error) {
	if len(*w) == 0 {
		return "", fmt.Errorf("%s is missing at the end", what)
	}
	s := (*w)[0]
	*w = (*w)[1:]
	return s, nil
}

func parseRule(in []string) (Rule, error) {
	w := words(in)
	r := Rule{First: 1, Last: math.MaxUint64}
	kind, err := w.next("the kind of operation")
	if err != nil {
		return r, err
	}
	if err := r.setKind(kind); err != nil {
		return r, err
	}
	for len(w) > 0 {
		word := w[0]
		switch {
		case strings.HasPrefix(word, "#"):
			w = w[1:]
			err = r.setNumbers(word[1:])
		case strings.HasSuffix(word, "%"):
			w = w[1:]
			if r.Percent, err = strconv.ParseFloat(strings.TrimSuffix(word, "%"), 64); err != nil || !(r.Percent > 0 && r.Percent <= 100) {
				err = fmt.Errorf("%q is not a valid percentage: it must be above 0%% and at most 100%%", word)
			}
		case word == "every":
			w = w[1:]
			r.Every, err = w.count("after every")
		case word == "at":
			w = w[1:]
			err = r.setRange(&w)
		default:
			return r, r.setEffect(&w)
		}
		if err != nil {
			return r, err
		}
	}
	return r, fmt.Errorf("missing effect: use fails, lost, misdirected, flips, torn, slow, hangs, cached or tears")
}

func (r *Rule) setKind(word string) error {
	if r.Any = word == "any"; r.Any {
		return nil
	}
	k := slices.Index(kindNames[:], word)
	if k < 0 {
		return fmt.Errorf("%q is not a kind of operation: read, write, sync, discard, allocate or any", word)
	}
	r.Kind = Kind(k)
	return nil
}

// count reads a number of at least 1.
func (w *words) count(what string) (uint64, error) {
	word, err := w.next("the number " + what)
	if err != nil {
		return 0, err
	}
	return count(word)
}

func count(word string) (uint64, error) {
	n, err := strconv.ParseUint(word, 10, 64)
	if err != nil || n == 0 {
		return 0, fmt.Errorf("%q is not a number of at least 1", word)
	}
	return n, nil
}

func (r *Rule) setNumbers(word string) (err error) {
	first, last, many := strings.Cut(word, "..")
	if r.First, err = count(first); err != nil {
		return err
	}
	switch {
	case !many:
		r.Last = r.First
	case last != "":
		if r.Last, err = count(last); err != nil {
			return err
		}
		if r.Last < r.First {
			return fmt.Errorf("#%s ends before it begins", word)
		}
	}
	return nil
}

func (r *Rule) setRange(w *words) error {
	word, err := w.next("the range after at")
	if err != nil {
		return err
	}
	from, to, ok := strings.Cut(word, "..")
	if !ok {
		return fmt.Errorf("%q is not a range of bytes: use the form 1M..2M", word)
	}
	if r.From, err = parseBytes(from); err != nil {
		return err
	}
	if r.To, err = parseBytes(to); err != nil {
		return err
	}
	if r.To <= r.From {
		return fmt.Errorf("the range %s ends before it begins", word)
	}
	return nil
}

// parseBytes parses a number of bytes with an optional suffix K, M, G or T.
func parseBytes(word string) (int64, error) {
	num, shift := word, 0
	for i, unit := range []string{"K", "M", "G", "T"} {
		if n, ok := strings.CutSuffix(word, unit); ok {
			num, shift = n, 10*(i+1)
		}
	}
	n, err := strconv.ParseInt(num, 10, 64)
	if err != nil || n < 0 || n > math.MaxInt64>>shift {
		return 0, fmt.Errorf("%q is not a number of bytes", word)
	}
	return n << shift, nil
}

func (r *Rule) setEffect(w *words) error {
	word, err := w.next("the effect")
	if err != nil {
		return err
	}
	e := slices.Index(effectNames[:], word)
	if e < 0 {
		return fmt.Errorf("%q is neither a condition nor an effect: fails, lost, misdirected, flips, torn, slow, hangs, cached or tears", word)
	}
	r.Effect = Effect(e)
	switch r.Effect {
	case Fails:
		err = r.setErrno(w)
	case Misdirected, Flips, Torn:
		var arg string
		if arg, err = w.next("a number after " + word); err == nil {
			r.N, err = parseBytes(arg)
		}
	case Slow:
		var arg string
		if arg, err = w.next("a duration after slow"); err == nil {
			if r.Delay, err = time.ParseDuration(arg); err != nil || r.Delay <= 0 || r.Delay > maxDelay {
				err = fmt.Errorf("%q is not a duration above 0 and up to %v, such as 20ms", arg, maxDelay)
			}
		}
	}
	if err != nil {
		return err
	}
	if len(*w) > 0 {
		return fmt.Errorf("unexpected %q after the effect", (*w)[0])
	}
	return r.checkEffect()
}

func (r *Rule) setErrno(w *words) error {
	word, err := w.next("the error after fails")
	if err != nil {
		return err
	}
	var ok bool
	if r.Errno, ok = errnos[word]; !ok {
		return fmt.Errorf("%q is not a supported disk error: EIO, ENOSPC, …", word)
	}
	return nil
}

// checkEffect fails if the effect does not apply to the rule's kind of operation.
func (r *Rule) checkEffect() error {
	transfers := !r.Any && (r.Kind == Read || r.Kind == Write)
	ok := true
	switch r.Effect {
	case Lost:
		ok = !r.Any && r.Kind != Read && r.Kind != Allocate
	case Misdirected, Flips:
		ok = transfers
	case Torn, Cached, Tears:
		ok = !r.Any && r.Kind == Write
	}
	if !ok {
		return fmt.Errorf("%s does not apply to this kind of operation", r.Effect)
	}
	return nil
}
