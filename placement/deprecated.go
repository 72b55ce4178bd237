package placement

import "fmt"

// Limit returns how much of each resource may be allocated on host i.
//
// Deprecated: Compute it from the Capacity and Overcommit of the [Machine].
func (f *Fleet) Limit(i int) Amounts { return f.hosts[i].limit }

// Len returns the number of waiting jobs.
//
// Deprecated: Count the jobs as you add and remove them.
func (q *Queue) Len() int { return len(q.items) }

// Bytes formats a size, for example "64.0 MiB".
//
// Deprecated: Formatting is left to the caller.
func Bytes(n uint64) string {
	const units = "KMGTPE"
	if n < 1024 {
		return fmt.Sprintf("%d B", n)
	}
	f, i := float64(n)/1024, 0
	for f >= 1023.95 && i < len(units)-1 {
		f, i = f/1024, i+1
	}
	return fmt.Sprintf("%.1f %ciB", f, units[i])
}

var (
	classNames = map[Class]string{Local: "local", Member: "member", Fresh: "fresh", Behind: "behind",
		DownBehind: "down, behind", DownMember: "down, member", DownFresh: "down, fresh", Full: "full"}
	tierNames = map[Tier]string{Other: ", of the other kind", Brim: ", nearly full", Last: ", drained", Closed: ", closed"}
)

// String returns the class in words.
//
// Deprecated: Formatting is left to the caller.
func (c Class) String() string { return classNames[c] }

// Explain returns a table of every store's scores, best first.
//
// Deprecated: Format the plan's Scores with [Table].
func (p ChunkPlan) Explain() string {
	rows := [][]string{{"STORE", "HOST", "DOMAIN", "CLASS", "FREE", "LOT", "CHUNKS"}}
	for _, s := range p.Scores {
		rows = append(rows, []string{s.Store.ID.Short(), s.Store.Host, s.Store.Domain, s.Class.String() + tierNames[s.Tier],
			Bytes(free(s.Store.CapacityBytes, s.Store.UsedBytes)), fmt.Sprintf("%.3f", s.Lot), fmt.Sprint(s.Chunks)})
	}
	return Table(rows)
}
