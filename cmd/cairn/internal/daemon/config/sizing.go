// This file has the settings for how much disk space and memory a host uses.

package config

import (
	"fmt"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// Sizing is part of a host's configuration.
type Sizing struct {
	FillPercent int    `toml:"fill_percent,omitzero"`  // how full its stores may get (75)
	MemoryLimit string `toml:"memory_limit,omitempty"` // of the host process; empty for none

	MemoryLimitBytes uint64 `toml:"-"`
}

const (
	minMemoryLimit = 1 << 30
	maxMemoryLimit = 1 << 40
)

func (c *Sizing) check() error {
	if c.FillPercent != 0 && (c.FillPercent < store.DefaultFillPercent || c.FillPercent > store.MaxFillPercent) {
		return fmt.Errorf("fill_percent must be from %d to %d, not %d", store.DefaultFillPercent, store.MaxFillPercent, c.FillPercent)
	}
	if c.MemoryLimit == "" {
		return nil
	}
	n, err := units.ParseSize(c.MemoryLimit)
	if err != nil || n < minMemoryLimit || n > maxMemoryLimit {
		return fmt.Errorf("memory_limit must be a size from 1G to 1T, not %q", c.MemoryLimit)
	}
	c.MemoryLimitBytes = n
	return nil
}
