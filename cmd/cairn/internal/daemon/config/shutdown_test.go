package config

import (
	"testing"
	"time"
)

func TestShutdownLimit(t *testing.T) {
	for texts, want := range map[[2]string]time.Duration{
		{"", ""}:       6 * time.Minute,
		{"0s", "30s"}:  90 * time.Second,
		{"20m", "5m"}:  26 * time.Minute,
		{"20m", "6m"}:  0,
		{"", "1h"}:     0,
		{"-1s", ""}:    0,
		{"", "a year"}: 0,
	} {
		c := Shutdown{ShutdownMigrate: texts[0], ShutdownGuest: texts[1]}
		if err := c.check(); (err != nil) != (want == 0) || err == nil && c.ShutdownLimit() != want {
			t.Errorf("%q: %v, %v; want %v", texts, c.ShutdownLimit(), err, want)
		}
	}
}
