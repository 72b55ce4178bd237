// This file estimates when the cluster will be full.

package history

const (
	trendSeconds    = 7 * 24 * 3600 // the period that a trend covers, at most
	minTrendSeconds = 60
	minCoarsePoints = 12 // with fewer, the fine points are used
	secondsPerDay   = 24 * 3600
	neverSeconds    = 10 * 365 * secondsPerDay
)

// Trend is the growth of the space in use, for volumes with the default number of replicas.
type Trend struct {
	_ struct{} `doc:"the growth of the space in use"`

	ObservedSeconds int64 `json:"observedSeconds" doc:"the period that was observed, at most a week"`
	BytesPerDay     int64 `json:"bytesPerDay" doc:"growth; negative if the usage shrinks"`
	FullInSeconds   int64 `json:"fullInSeconds,omitempty" doc:"time until no space is left at that rate; absent if that is more than ten years"`
}

// Trend returns the cluster's growth up to now, and how long free bytes last at that rate. It returns
// nil while too little is known. Intervals in which the capacity changed are left out: the usage
// jumps when a host fails or returns.
func (l *Log) Trend(now int64, free uint64) *Trend {
	var grown float64
	var t Trend
	points := l.Points("", now, trendSeconds)
	if len(points) < minCoarsePoints {
		points = l.Points("", now, secondsPerDay)
	}
	for i := 1; i < len(points); i++ {
		if a, b := points[i-1], points[i]; a.Capacity > 0 && a.Capacity == b.Capacity {
			grown, t.ObservedSeconds = grown+float64(b.Used)-float64(a.Used), t.ObservedSeconds+b.At-a.At
		}
	}
	if t.ObservedSeconds < minTrendSeconds {
		return nil
	}
	perSecond := grown / float64(t.ObservedSeconds)
	if t.BytesPerDay = int64(perSecond * secondsPerDay); perSecond*neverSeconds > float64(free) {
		t.FullInSeconds = max(1, int64(float64(free)/perSecond))
	}
	return &t
}
