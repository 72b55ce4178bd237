package metarig

import (
	"slices"
	"strings"
)

// sortedKV is a state.KV whose scans stay fast during weeks of virtual time.
type sortedKV struct {
	keys   []string
	values map[string][]byte
}

func (s *sortedKV) Get(k []byte) []byte { return s.values[string(k)] }

func (s *sortedKV) Set(k, v []byte) {
	if i, found := slices.BinarySearch(s.keys, string(k)); !found {
		s.keys = slices.Insert(s.keys, i, string(k))
	}
	s.values[string(k)] = v
}

func (s *sortedKV) Delete(k []byte) {
	if i, found := slices.BinarySearch(s.keys, string(k)); found {
		s.keys = slices.Delete(s.keys, i, i+1)
	}
	delete(s.values, string(k))
}

func (s *sortedKV) Scan(prefix, from []byte, fn func(k, v []byte) bool) {
	i, _ := slices.BinarySearch(s.keys, max(string(prefix), string(from)))
	for ; i < len(s.keys) && strings.HasPrefix(s.keys[i], string(prefix)) && fn([]byte(s.keys[i]), s.values[s.keys[i]]); i++ {
	}
}
