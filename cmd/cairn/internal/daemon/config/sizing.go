// This file has the settings for how much disk space and memory a host uses.

package config

import (
	"cmp"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Sizing is part of a host's configuration.
type Sizing struct {
	FillPercent    int    `toml:"fill_percent,omitzero"`      // how full its stores may get (each store's default)
	MemoryLimit    string `toml:"memory_limit,omitempty"`     // of the host process; empty for none
	ReadCache      string `toml:"read_cache,omitempty"`       // memory for hot blocks; empty for the default
	ImageCacheSize string `toml:"image_cache_size,omitempty"` // "0" for no cache
	ImageCacheDir  string `toml:"image_cache_dir,omitempty"`  // empty for the host's directory

	ImageCacheBytes  uint64 `toml:"-"`
	ReadCacheBytes   uint64 `toml:"-"`
	MemoryLimitBytes uint64 `toml:"-"`
}

const (
	defaultImageCache = "8G"
	minMemoryLimit    = 1 << 30
	maxMemoryLimit    = 1 << 40
)

func (c *Sizing) check() error {
	if c.FillPercent != 0 && (c.FillPercent < store.DefaultFillPercent || c.FillPercent > store.MaxFillPercent) {
		return fmt.Errorf("fill_percent must be from %d to %d, not %d", store.DefaultFillPercent, store.MaxFillPercent, c.FillPercent)
	}
	var err error
	if c.ImageCacheBytes, err = units.ParseSize(cmp.Or(c.ImageCacheSize, defaultImageCache)); err != nil || c.ImageCacheBytes > 0 && c.ImageCacheBytes < 64<<20 || c.ImageCacheBytes > 1<<40 {
		return fmt.Errorf("image_cache_size must be a size from 64M to 1T, or 0 for no cache, not %q", c.ImageCacheSize)
	}
	if c.ImageCacheDir != "" && !filepath.IsAbs(c.ImageCacheDir) {
		return fmt.Errorf("image_cache_dir = %q is not an absolute path", c.ImageCacheDir)
	}
	if c.ReadCacheBytes, err = units.ParseSize(cmp.Or(c.ReadCache, "0")); err != nil || c.ReadCacheBytes > 0 && c.ReadCacheBytes < 1<<20 || c.ReadCacheBytes > 1<<40 {
		return fmt.Errorf("read_cache must be a size from 1M to half of the memory, or \"0\" to use the page cache, not %q", c.ReadCache)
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

// MachineMemory returns the size of this machine's memory.
func MachineMemory() (uint64, error) {
	var si unix.Sysinfo_t
	if err := unix.Sysinfo(&si); err != nil {
		return 0, fmt.Errorf("cannot read this machine's memory size: %w", err)
	}
	return uint64(si.Totalram) * uint64(si.Unit), nil
}

// FitsMemory returns an error if the settings do not suit a machine with this much memory.
func (c *Sizing) FitsMemory(total uint64) error {
	if c.ReadCacheBytes > total/2 {
		return status.Errorf(status.Invalid, "read_cache is %s, more than half of this machine's memory of %s: lower it", ids.FormatSize(c.ReadCacheBytes), ids.FormatSize(total))
	}
	return nil
}
