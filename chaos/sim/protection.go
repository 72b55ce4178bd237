// This file adds policies and a backup repository to some seeds.

package sim

import (
	"hash/crc32"
	"time"

	"github.com/cairnstore/cairn/chaos/sim/protection"
)

const (
	protectEvery  = 20  // seeds
	stepsPerRound = 10  // client operations for each round of the policies
	maxRounds     = 500 // forgotten backups pile up, and each check reads them
)

// protects reports whether the run includes package protection.
func (w *world) protects() bool { return w.cfg.shape == nil && w.cfg.Seed%protectEvery == 7 }

// protect runs after the data path has finished, with its own random numbers, and continues its trace
// and its hash.
func (w *world) protect() {
	if w.failed != nil {
		return
	}
	began := w.now
	note := func(at time.Duration, who, what, text string) {
		w.now = began + at
		w.note(who, what, func() string { return text }, uint64(crc32.ChecksumIEEE([]byte(text))))
	}
	cfg := protection.Config{Seed: w.cfg.Seed/protectEvery + 1, Rounds: min(max(w.cfg.Steps/stepsPerRound, 1), maxRounds), Note: note}
	cfg.Damage = cfg.Seed%11 > 6
	if v := protection.Run(cfg, w.reached); v != nil {
		w.violate(v.Invariant, "%s", v.Text)
	}
}
