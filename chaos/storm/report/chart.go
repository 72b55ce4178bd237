// This file draws a round's timeline as SVG.

package report

import (
	"cmp"
	"fmt"
	"html/template"
	"math"
	"slices"
	"strings"
)

// Dimensions of a timeline in SVG units. It scales with the page.
const (
	chartWidth = 1000.0
	chartLeft  = 78.0
	laneHeight = 17.0
	waitHeight = 132.0
	rateHeight = 56.0
	gap        = 22.0
)

// groups maps each fault to the CSS class that colours it.
var groups = map[string]string{
	"cut": "net", "drop": "net", "delay": "net", "throttle": "net", "narrow": "net", "reset": "net",
	"full": "disk", "slow": "disk", "fail": "disk", "flip": "disk", "forget": "disk", "misplace": "disk", "wipe": "disk", "rollback": "disk",
	"steal": "place", "move": "place",
}

// drawing is one timeline.
type drawing struct {
	strings.Builder
	r     *Round
	endMs float64
}

func (d *drawing) x(ms float64) float64 {
	return chartLeft + (chartWidth-chartLeft)*min(ms, d.endMs)/d.endMs
}

func (d *drawing) put(format string, args ...any) { fmt.Fprintf(d, format+"\n", args...) }

// chart draws a round: the faults by target, the latency and the operation rate.
func chart(r *Round) template.HTML {
	d := &drawing{r: r, endMs: float64(max(int64(len(r.Slots))*r.WidthMs, r.LengthMs, 1000))}
	lanes := d.lanes()
	height := float64(len(lanes))*laneHeight + gap + waitHeight + gap + rateHeight + 18
	d.put(`<svg viewBox="0 0 %.0f %.0f" role="img" aria-label="timeline of round %d">`, chartWidth, height, r.Number)
	for i, l := range lanes {
		d.lane(float64(i)*laneHeight, l)
	}
	y := d.waits(float64(len(lanes))*laneHeight + gap)
	y = d.rate(y + gap)
	d.clock(y)
	d.put("</svg>")
	return template.HTML(d.String()) // all text is escaped when it is written
}

// lane is a row of faults that do not overlap. A target with overlapping faults has several lanes.
type lane struct {
	who    string
	first  bool
	events []Event
	end    float64 // right edge of the last fault, including its label
}

func (d *drawing) lanes() (out []*lane) {
	events := slices.Clone(d.r.Events)
	slices.SortStableFunc(events, func(a, b Event) int {
		return cmp.Or(strings.Compare(a.Who, b.Who), cmp.Compare(a.AtMs, b.AtMs))
	})
	for i, e := range events {
		from, to := d.extent(e)
		j := slices.IndexFunc(out, func(l *lane) bool { return l.who == e.Who && l.end < from })
		if j < 0 {
			j = len(out)
			out = append(out, &lane{who: e.Who, first: i == 0 || events[i-1].Who != e.Who})
		}
		out[j].events = append(out[j].events, e)
		out[j].end = to + float64(len(e.Do))*5.2 + 6
	}
	return out
}

// extent returns the x coordinates of a fault's start and end.
func (d *drawing) extent(e Event) (from, to float64) {
	from = d.x(float64(e.AtMs))
	return from, max(from+4, d.x(float64(e.AtMs+e.ForMs)))
}

func (d *drawing) lane(y float64, l *lane) {
	if l.first {
		d.put(`<text x="%.1f" y="%.1f" class="name">%s</text>`, chartLeft-8, y+12, template.HTMLEscapeString(l.who))
	}
	d.put(`<line x1="%.1f" x2="%.1f" y1="%.1f" y2="%.1f" class="lane"/>`, chartLeft, chartWidth, y+laneHeight/2, y+laneHeight/2)
	for _, e := range l.events {
		from, to := d.extent(e)
		class := groups[e.Do]
		if class == "" {
			class = "process"
		}
		title := e.Line
		if e.Note != "" {
			class, title = "none", title+": "+e.Note
		}
		d.put(`<rect x="%.1f" y="%.1f" width="%.1f" height="%.1f" rx="2" class="%s"><title>%s</title></rect>`, from, y+3, to-from, laneHeight-6, class, template.HTMLEscapeString(title))
		d.put(`<text x="%.1f" y="%.1f" class="do">%s</text>`, to+3, y+12, template.HTMLEscapeString(e.Do))
	}
}

// waits draws the latencies on a logarithmic scale, from 100 µs to the first power of ten above
// all values.
func (d *drawing) waits(top float64) float64 {
	tens := 4.0
	for _, s := range d.r.Slots {
		tens = max(tens, math.Ceil(math.Log10(float64(max(s.LongestUs, 1))))-2)
	}
	at := func(us int64) float64 {
		return top + waitHeight*(1-(math.Log10(float64(max(us, 100)))-2)/tens)
	}
	for i, name := range []string{"1 ms", "10 ms", "100 ms", "1 s", "10 s", "100 s"} {
		if float64(i+1) > tens {
			break
		}
		us := int64(math.Pow10(i + 3))
		d.put(`<line x1="%.1f" x2="%.1f" y1="%.1f" y2="%.1f" class="grid"/><text x="%.1f" y="%.1f" class="name">%s</text>`, chartLeft, chartWidth, at(us), at(us), chartLeft-8, at(us)+4, name)
	}
	d.put(`<text x="%.1f" y="%.1f" class="head">client latency: median, and range up to the maximum</text>`, chartLeft, top-5)
	width := d.x(float64(d.r.WidthMs)) - chartLeft
	var line strings.Builder
	pen := "M"
	for i, s := range d.r.Slots {
		x := d.x(float64(int64(i) * d.r.WidthMs))
		if s.Ops == 0 {
			pen = "M"
			continue
		}
		d.put(`<rect x="%.1f" y="%.1f" width="%.1f" height="%.1f" class="wait"/>`, x, at(s.LongestUs), max(width-0.3, 0.5), max(at(s.MedianUs)-at(s.LongestUs), 0.5))
		fmt.Fprintf(&line, "%s%.1f %.1f", pen, x+width/2, at(s.MedianUs))
		pen = "L"
	}
	d.put(`<path d="%s" class="median"/>`, line.String())
	return top + waitHeight
}

func (d *drawing) rate(top float64) float64 {
	most := 1
	for _, s := range d.r.Slots {
		most = max(most, s.Ops)
	}
	perSecond := float64(most) * 1000 / float64(max(d.r.WidthMs, 1))
	d.put(`<text x="%.1f" y="%.1f" class="head">IOPS</text><text x="%.1f" y="%.1f" class="name">%s</text>`, chartLeft, top-5, chartLeft-8, top+8, many(int(perSecond)))
	width := d.x(float64(d.r.WidthMs)) - chartLeft
	for i, s := range d.r.Slots {
		x, h := d.x(float64(int64(i)*d.r.WidthMs)), rateHeight*float64(s.Ops)/float64(most)
		if s.Ops == 0 && int64(i+1)*d.r.WidthMs < d.r.LengthMs {
			d.put(`<rect x="%.1f" y="%.1f" width="%.1f" height="%.1f" class="still"><title>all I/O stalled</title></rect>`, x, top, width, rateHeight)
		}
		d.put(`<rect x="%.1f" y="%.1f" width="%.1f" height="%.1f" class="rate"/>`, x, top+rateHeight-h, max(width-0.3, 0.5), h)
		if s.Lost > 0 {
			d.put(`<rect x="%.1f" y="%.1f" width="%.1f" height="4" class="lost"><title>%d operations interrupted by a lost connection</title></rect>`, x, top+rateHeight, max(width, 2), s.Lost)
		}
	}
	d.put(`<line x1="%.1f" x2="%.1f" y1="%.1f" y2="%.1f" class="axis"/>`, chartLeft, chartWidth, top+rateHeight, top+rateHeight)
	return top + rateHeight
}

// clock draws about ten ticks on the time axis.
func (d *drawing) clock(y float64) {
	step := 1.0
	for _, s := range []float64{2, 5, 10, 30, 60, 120, 300, 600, 1800} {
		if d.endMs/1000/step > 12 {
			step = s
		}
	}
	for s := 0.0; s*1000 <= d.endMs; s += step {
		anchor := "middle"
		if s*1000 > d.endMs*0.98 {
			anchor = "end"
		}
		d.put(`<text x="%.1f" y="%.1f" class="tick" text-anchor="%s">%.0f s</text>`, d.x(s*1000), y+16, anchor, s)
	}
}
