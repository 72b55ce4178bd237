// This file finds the time zone of a machine's hardware clock.

package machine

import (
	"time"
	_ "time/tzdata" // so that a host without a time zone database can run every VM

	"github.com/cairnstore/cairn/proto/status"
)

// LoadTimezone returns a time zone that means the same on every host. "" is UTC.
func LoadTimezone(name string) (*time.Location, error) {
	zone, err := time.LoadLocation(name)
	if err != nil || name == "Local" || name == "localtime" {
		return nil, status.Errorf(status.Invalid, "%.64q is not a valid time zone: use a name such as Europe/Paris or UTC", name)
	}
	return zone, nil
}
