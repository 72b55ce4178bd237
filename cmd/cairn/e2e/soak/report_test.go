// This file records the samples and profiles, and judges them.

package soak_test

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

// A measure may rise by its slack in half of a run. One with a limit takes longer than a run to
// level off, and must stay below that limit instead.
var measures = [measureCount]struct {
	name         string
	slack, limit float64
}{
	resident:    {name: "RSS", slack: 24},
	liveHeap:    {name: "HEAP", slack: 3},    // the buffers of connections vary by that much
	caches:      {name: "CACHES", limit: 12}, // 4 MiB of blocks with their index, and 32,768 changes
	descriptors: {name: "DESCRIPTORS", slack: 6},
	goroutines:  {name: "GOROUTINES", slack: 10},
	series:      {name: "SERIES", slack: 10},
	files:       {name: "FILES", slack: 4},
	systemDisk:  {name: "DISK", slack: 1},
	auditLog:    {name: "AUDIT", limit: auditMiB},
	database:    {name: "DATABASE", limit: 96}, // twice the limit of the Raft log
}

func (s *soak) save(name string, data []byte) {
	s.Must(os.WriteFile(filepath.Join(s.T.ArtifactDir(), name), data, 0o600))
}

// sample measures every daemon, and updates samples.tsv.
func (s *soak) sample(elapsed time.Duration) {
	if s.table == nil {
		s.table = []byte("SECONDS\tDAEMON")
		for _, m := range measures {
			s.table = fmt.Append(s.table, "\t", m.name)
		}
	}
	for _, d := range s.daemons {
		u := d.measure()
		d.samples = append(d.samples, u)
		s.table = fmt.Appendf(s.table, "\n%.0f\t%v", elapsed.Seconds(), d)
		for _, v := range u {
			s.table = fmt.Appendf(s.table, "\t%.5g", v)
		}
	}
	s.save("samples.tsv", append(s.table, '\n'))
}

// profile saves what is needed to find the cause of any growth.
func (s *soak) profile(when string) {
	for _, d := range s.daemons {
		prefix := fmt.Sprint(d, ".", when)
		s.save(prefix+".heap", d.probe("/heap"))
		s.save(prefix+".goroutines", d.probe("/goroutine?debug=1"))
		if d.kind == "guard" {
			continue
		}
		s.save(prefix+".metrics", d.metrics())
		var list []byte
		sizes := d.diskUse()
		for _, path := range slices.Sorted(maps.Keys(sizes)) {
			list = fmt.Appendln(list, path, sizes[path])
		}
		s.save(prefix+".files", list)
	}
}

// judge prints each daemon's levels, and fails the test for those that grow.
func (s *soak) judge() {
	table := "DAEMON"
	for _, m := range measures {
		table += "\t" + m.name
	}
	for _, d := range s.daemons {
		table += "\n" + d.String()
		for i, m := range measures {
			var samples []float64
			for _, u := range d.samples {
				samples = append(samples, u[i])
			}
			l := levelsOf(samples)
			table += fmt.Sprintf("\t%.4g", []float64{tenths(l[0]), tenths(l[1]), tenths(l[2])})
			switch peak := slices.Max(samples); {
			case m.limit > 0 && peak > m.limit:
				s.T.Errorf("%s of %v has reached %.1f, over its limit of %v", m.name, d, peak, m.limit)
			case m.limit == 0 && l.grows(m.slack):
				s.T.Errorf("%s of %v does not level off: %.1f; compare the artifacts %[2]v.early.* and %[2]v.late.*", m.name, d, l)
			}
		}
	}
	var aligned strings.Builder
	w := tabwriter.NewWriter(&aligned, 0, 0, 1, ' ', 0)
	_, err := fmt.Fprintln(w, table)
	s.Must(err)
	s.Must(w.Flush())
	s.save("levels.txt", []byte(aligned.String()))
	s.T.Logf("the last three quarters of %d rounds, with sizes in MiB:\n%s", s.round, &aligned)
}

func tenths(v float64) float64 { return float64(int(v*10+0.5)) / 10 }
