package config

import (
	"fmt"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// Shutdown holds a host's settings for its VMs when its machine shuts down or reboots.
type Shutdown struct {
	ShutdownMigrate string `toml:"shutdown_migrate_timeout,omitempty"` // for all live migrations (3m); 0s: none
	ShutdownGuest   string `toml:"shutdown_guest_timeout,omitempty"`   // for the remaining guests to shut down (2m)

	MigrateWait time.Duration `toml:"-"`
	GuestWait   time.Duration `toml:"-"`
}

const (
	defaultMigrateWait = 3 * time.Minute
	defaultGuestWait   = 2 * time.Minute

	// shutdownSlack is for forcing guests off, and for hosts that began their shutdown a little later.
	shutdownSlack = time.Minute

	// shutdownWaitMax leaves room below the 30 minutes after which systemd powers off regardless.
	shutdownWaitMax = 25 * time.Minute

	// DefaultShutdownLimit is ShutdownLimit with the default settings.
	DefaultShutdownLimit = defaultMigrateWait + defaultGuestWait + shutdownSlack
)

func (c *Shutdown) check() (err error) {
	if c.MigrateWait, err = spanOr("shutdown_migrate_timeout", c.ShutdownMigrate, defaultMigrateWait); err != nil {
		return err
	}
	if c.GuestWait, err = spanOr("shutdown_guest_timeout", c.ShutdownGuest, defaultGuestWait); err != nil {
		return err
	}
	if c.MigrateWait > shutdownWaitMax-c.GuestWait {
		return fmt.Errorf("shutdown_migrate_timeout and shutdown_guest_timeout may add up to 25m at most, because systemd powers off after 30m: lower them")
	}
	return nil
}

func spanOr(key, text string, otherwise time.Duration) (time.Duration, error) {
	if text == "" {
		return otherwise, nil
	}
	d, err := units.ParseSpan(text)
	if err != nil || d < 0 {
		return 0, fmt.Errorf("%s = %q is not a valid duration such as 90s or 5m", key, text)
	}
	return d, nil
}

// ShutdownLimit returns the longest time for which the host delays its machine's shutdown for guests.
func (c *Shutdown) ShutdownLimit() time.Duration { return c.MigrateWait + c.GuestWait + shutdownSlack }
