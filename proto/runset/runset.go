// Package runset implements the run-length encoded set of chunk indexes in pb.Volume.EmptyRuns. It
// leaves the meaning of the set to meta/state and chunk/volume.
package runset

import (
	"cmp"
	"slices"
)

// Run is the indexes from First up to, but not including, End.
type Run struct{ First, End uint32 }

// Set is a sorted list of runs that are neither empty nor adjacent. Indexes are below
// math.MaxUint32.
type Set []Run

// Decode reads pairs of the number of indexes to skip and the number to include.
func Decode(pairs []uint32) (s Set) {
	for end := uint32(0); len(pairs) >= 2; pairs = pairs[2:] {
		first := end + pairs[0]
		end = first + pairs[1]
		s = append(s, Run{first, end})
	}
	return s
}

// Encode is the inverse of Decode.
func (s Set) Encode() (pairs []uint32) {
	end := uint32(0)
	for _, r := range s {
		pairs, end = append(pairs, r.First-end, r.End-r.First), r.End
	}
	return pairs
}

// Count returns the number of indexes in an encoded set.
func Count(pairs []uint32) (n uint64) {
	for i := 1; i < len(pairs); i += 2 {
		n += uint64(pairs[i])
	}
	return n
}

// find returns the position of the first run that ends after i, and whether it contains i.
func (s Set) find(i uint32) (int, bool) {
	at, _ := slices.BinarySearchFunc(s, i, func(r Run, i uint32) int { return cmp.Compare(r.End-1, i) })
	return at, at < len(s) && s[at].First <= i
}

// Has reports whether the set contains i.
func (s Set) Has(i uint32) bool {
	_, has := s.find(i)
	return has
}

// Add returns the set with i. Like append, it may modify s.
func (s Set) Add(i uint32) Set {
	from, has := s.find(i)
	if has {
		return s
	}
	r, to := Run{i, i + 1}, from
	if to < len(s) && s[to].First == r.End {
		r.End, to = s[to].End, to+1
	}
	if from > 0 && s[from-1].End == r.First {
		r.First, from = s[from-1].First, from-1
	}
	return slices.Replace(s, from, to, r)
}

// Remove returns the set without i. It may modify s.
func (s Set) Remove(i uint32) Set {
	at, has := s.find(i)
	if !has {
		return s
	}
	rest := slices.DeleteFunc([]Run{{s[at].First, i}, {i + 1, s[at].End}}, func(r Run) bool { return r.First == r.End })
	return slices.Replace(s, at, at+1, rest...)
}

// Longest returns the n longest runs, preferring earlier ones. It may modify s.
func (s Set) Longest(n int) Set {
	if len(s) <= n {
		return s
	}
	slices.SortStableFunc(s, func(a, b Run) int { return cmp.Compare(b.End-b.First, a.End-a.First) })
	slices.SortFunc(s[:n], func(a, b Run) int { return cmp.Compare(a.First, b.First) })
	return s[:n]
}
