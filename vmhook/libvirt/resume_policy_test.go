package libvirt

import (
	"strings"
	"testing"
)

func TestDecideWhetherToResume(t *testing.T) {
	here, there := series{"h1", 7}, series{"h2", 9}
	good := diskState{Export: "v", failed: true, serves: true, holder: "h1", now: here, known: here}
	with := func(change func(*diskState)) diskState { d := good; change(&d); return d }
	for name, c := range map[string]struct {
		s      stopped
		resume bool
		wait   bool
		why    string
	}{
		"its disk serves again":       {s: stopped{disks: []diskState{good}}, resume: true},
		"QEMU forgot which":           {s: stopped{disks: []diskState{with(func(d *diskState) { d.failed = false })}}, resume: true},
		"the gateway is away":         {s: stopped{disks: []diskState{with(func(d *diskState) { d.serves = false })}}, wait: true, why: "waits for v"},
		"nobody has it attached":      {s: stopped{disks: []diskState{with(func(d *diskState) { d.holder = "" })}}, wait: true, why: "waits for v"},
		"another disk has failed":     {s: stopped{others: true, disks: []diskState{good}}, why: "non-cairn disk"},
		"another host has it":         {s: stopped{disks: []diskState{with(func(d *diskState) { d.holder = "h2" })}}, why: "attached on host h2"},
		"another host has had it":     {s: stopped{disks: []diskState{with(func(d *diskState) { d.now.Epoch = 12 })}}, why: "another host has had"},
		"so with a disk that is well": {s: stopped{disks: []diskState{good, with(func(d *diskState) { d.failed, d.now.Epoch = false, 12 })}}, why: "another host has had"},
		"nothing is known of it":      {s: stopped{disks: []diskState{with(func(d *diskState) { d.known = series{} })}}, why: "before cairn began watching it"},
		"it has just been started":    {s: stopped{fresh: true, disks: []diskState{with(func(d *diskState) { d.known = series{} })}}, resume: true},
		"it has just come":            {s: stopped{disks: []diskState{with(func(d *diskState) { d.known = there })}}, resume: true},
		"it has come, its volume not": {s: stopped{disks: []diskState{with(func(d *diskState) { d.known, d.now, d.holder = there, there, "h2" })}}, resume: true},
		"an older state of metadata":  {s: stopped{disks: []diskState{with(func(d *diskState) { d.now = series{} })}}, resume: true},
	} {
		c.s.here = "h1"
		if v := c.s.decide(); v.resume != c.resume || v.wait != c.wait || !strings.Contains(v.why, c.why) || (v.why == "") != c.resume {
			t.Errorf("%s: %+v", name, v)
		}
	}
}
