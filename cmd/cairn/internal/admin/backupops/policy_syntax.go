// This file defines how a policy's tags and retentions are written on the command line.

package backupops

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// PolicyTags are the tags that select a volume.
type PolicyTags map[string]string

// Type implements pflag.Value.
func (PolicyTags) Type() string { return "stringArray" }

func (t PolicyTags) String() string { return strings.Join(t.GetSlice(), ",") }

// GetSlice returns the values of the flags that give t.
func (t PolicyTags) GetSlice() (pairs []string) {
	if len(t) == 0 {
		return []string{""}
	}
	for _, name := range slices.Sorted(maps.Keys(t)) {
		pairs = append(pairs, name+"="+t[name])
	}
	return pairs
}

// Set adds name=value. An empty text adds nothing, but makes t non-nil.
func (t *PolicyTags) Set(pair string) error {
	if *t == nil {
		*t = PolicyTags{}
	}
	name, value, ok := strings.Cut(pair, "=")
	switch _, twice := (*t)[name]; {
	case pair == "":
	case !ok || name == "":
		return errors.New("write name=value")
	case twice:
		return fmt.Errorf("tag %s is given twice, but a volume must have all the tags: use one policy for each value", units.Shown(name))
	default:
		(*t)[name] = value
	}
	return nil
}

// TierCounts are the numbers of recovery points to keep, by tier.
type TierCounts map[string]uint32

// Type implements pflag.Value.
func (TierCounts) Type() string { return "string" }

func (c TierCounts) String() string { return health.FormatKeep(c) }

// Set implements pflag.Value.
func (c *TierCounts) Set(list string) error {
	*c = TierCounts{}
	for part := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == ',' || r == ' ' }) {
		tier, count, _ := strings.Cut(part, "=")
		n, err := strconv.ParseUint(count, 10, 32)
		if _, twice := (*c)[tier]; err != nil || twice {
			return errors.New("give each tier once with a count, as in last=3,hourly=24,daily=7")
		}
		(*c)[tier] = uint32(n)
	}
	return nil
}
