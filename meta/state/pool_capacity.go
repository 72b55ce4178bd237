// This file checks that the pool is large enough for a volume.

package state

import (
	"math"
	"math/bits"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// pool summarizes the stores that can take chunks.
type pool struct {
	domains int
	largest uint64 // capacity of the largest store
	hosts   int
	total   uint64 // capacity of all stores; 0 before state version 7
}

// pool scans the stores in service, but stops as soon as they suffice for the volume: there may be
// tens of thousands, and every node runs the scan.
func (a *apply) pool(domain string, size uint64, replicas uint32) pool {
	var p pool
	all := FormatOf(a.kv) >= 7
	domains, hosts := map[string]bool{}, map[string]bool{}
	a.kv.Scan(key(tStore), nil, func(_, val []byte) bool {
		s := &pb.Store{}
		if decode(val, s); s.Retired {
			return true
		}
		domains[Label(HostByName(a.kv, s.Host), domain)] = true
		hosts[s.Host] = true
		p.domains, p.hosts, p.largest = len(domains), len(hosts), max(p.largest, s.CapacityBytes)
		if all {
			p.total += min(s.CapacityBytes, math.MaxUint64-p.total)
		}
		return p.domains < int(replicas) || p.most(replicas) < size
	})
	return p
}

// most returns an upper bound on a volume's size, in bytes.
func (p pool) most(replicas uint32) uint64 {
	hi, lo := bits.Mul64(p.largest, uint64(p.hosts))
	if hi > 0 {
		return math.MaxUint64
	}
	return max(lo, p.total) / uint64(replicas)
}

// checkFits refuses a volume that could never be filled. Thin volumes may overcommit the pool
// together, but no single volume may exceed it.
func (p pool) checkFits(size uint64, replicas uint32) error {
	if most := p.most(replicas); size > most {
		return status.Errorf(status.NoSpace, "a volume of %s can never be filled: the stores of %s, of at most %s each, hold %s at %s; add stores or make it smaller",
			ids.FormatSize(size), counted(p.hosts, "host"), ids.FormatSize(p.largest), ids.FormatSize(most), counted(replicas, "replica"))
	}
	return nil
}

// tooFewDomains returns the error for more replicas than the pool has failure domains.
func (p pool) tooFewDomains(replicas uint32, domain string) error {
	if replicas == 1 {
		return status.Errorf(status.NoSpace, "a replica needs a failure domain (%s) with stores, but there is none: add hosts", domain)
	}
	return status.Errorf(status.NoSpace, "%d replicas need %[1]d failure domains (%s) with stores, but there are only %d: add hosts or use fewer replicas", replicas, domain, p.domains)
}
