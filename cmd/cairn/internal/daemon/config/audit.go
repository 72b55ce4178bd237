package config

import (
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// Audit holds the settings of a metadata node's or host's audit log.
type Audit struct {
	AuditRetention string `toml:"audit_retention,omitempty"` // how long lines are kept (90d)
	AuditMaxSize   string `toml:"audit_max_size,omitempty"`  // of all its files together (1G)
	AuditForward   string `toml:"audit_forward,omitempty"`   // journal, syslog, or the URL of a syslog server; empty for none
}

// minAuditRetention keeps a line until long after the hourly checkpoint that may name it.
const minAuditRetention = 24 * time.Hour

func (c *Audit) settings() (s audit.Settings, err error) {
	if s.Retention, err = spanOr("audit_retention", c.AuditRetention, audit.DefaultRetention); err != nil || s.Retention < minAuditRetention {
		return s, fmt.Errorf("audit_retention = %q is not a duration of at least 1d, such as 90d", c.AuditRetention)
	}
	if c.AuditMaxSize != "" {
		size, err := units.ParseSize(c.AuditMaxSize)
		if err != nil || size < audit.MinMaxBytes || size > math.MaxInt64 {
			return s, fmt.Errorf("audit_max_size = %q is not a size of at least 16M, such as 4G", c.AuditMaxSize)
		}
		s.MaxBytes = int64(size)
	}
	if err := audit.CheckForward(c.AuditForward); err != nil {
		return s, fmt.Errorf("audit_forward: %w", err)
	}
	s.Forward = c.AuditForward
	return s, nil
}

func (c *Audit) check() error {
	_, err := c.settings()
	return err
}

// OpenAudit opens an audit log with these settings.
func (c *Audit) OpenAudit(path string, keys *keyring.Ring, log *slog.Logger) (*audit.Log, error) {
	s, err := c.settings()
	if err != nil {
		return nil, err
	}
	return audit.Open(audit.Config{Path: path, Settings: s, Keys: keys, Log: log})
}
