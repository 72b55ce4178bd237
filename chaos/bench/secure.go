package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

// secureJobs are loads whose remote copies travel over the network, and reads that are
// served by the host's own copy.
var secureJobs = []job{
	{name: "4k random write, depth 32", rw: "randwrite", block: "4k", depth: 32, target: 0.85, cpu: 1.3},
	{name: "4k random read, depth 32", rw: "randread", block: "4k", depth: 32, target: 0.97},
}

// encryptedTarget bounds what encryption at rest may cost of the rate.
const encryptedTarget = 0.75

// firstIOTargetMs bounds the time from `cairn up` to the first write's answer.
const firstIOTargetMs = 1500

// firstIORounds are enough for a time that varies little; rates need many more.
const firstIORounds = 7

// SecureResult is what `cairn bench secure -o json` prints.
type SecureResult struct {
	TwinsResult
	Encrypted []TwinResult `json:"encrypted"` // a volume that is encrypted, over one that is not
	FirstIO   FirstIO      `json:"upToFirstIO"`
}

// FirstIO is how long a new cluster takes from `cairn up` to the first write, medians.
type FirstIO struct {
	SecuredMs     float64 `json:"securedMs"`
	PlainMs       float64 `json:"plainMs"`
	TargetBelowMs float64 `json:"targetBelowMs"`
	Met           bool    `json:"met"`
}

// secureArgs start the two sides: as every new cluster is, and in clear.
var secureArgs = [2][]string{nil, {"--insecure"}}

// RunSecure measures what keys cost: the same program with and without them, in turn.
func RunSecure(ctx context.Context, cfg Config) error {
	cfg.SizeBytes = cmp.Or(cfg.SizeBytes, 1<<30)
	if err := cfg.defaults("fio"); err != nil {
		return err
	}
	b := &bench{cfg: cfg}
	return cfg.within(ctx, func(dir string) (result, error) {
		r := &SecureResult{}
		if err := b.firstIOs(ctx, dir, &r.FirstIO); err != nil {
			return nil, err
		}
		return r, b.secure(ctx, dir, r)
	})
}

// firstIOs starts new clusters, one after the other.
func (b *bench) firstIOs(ctx context.Context, dir string, r *FirstIO) error {
	var took [2][]float64
	rounds := min(b.cfg.Rounds, firstIORounds)
	for round := range rounds {
		b.cfg.talk("round %d of %d: cairn up to the first I/O", round+1, rounds)
		for _, k := range order(len(secureArgs), round) {
			ms, err := b.firstIO(ctx, filepath.Join(dir, fmt.Sprintf("up%d-%d", k, round)), secureArgs[k])
			if err != nil {
				return err
			}
			took[k] = append(took[k], ms)
		}
	}
	*r = FirstIO{SecuredMs: median(took[0]), PlainMs: median(took[1]), TargetBelowMs: firstIOTargetMs}
	r.Met = r.SecuredMs < firstIOTargetMs
	return nil
}

func (b *bench) firstIO(ctx context.Context, dir string, args []string) (ms float64, err error) {
	begun := time.Now()
	s, err := startCairn(ctx, b.cfg, dir, twin{args: args}, b.cfg.SizeBytes)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	c, err := nbdclient.Dial(ctx, s.uris[0], nil)
	if err != nil {
		return 0, err
	}
	_, err = c.WriteAt(make([]byte, ids.BlockSize), 0)
	return float64(time.Since(begun).Microseconds()) / 1000, errors.Join(err, c.Close())
}

// secure measures the three ways to keep a volume: as every new cluster does, without keys,
// and encrypted besides.
func (b *bench) secure(ctx context.Context, dir string, r *SecureResult) error {
	err := b.twins(ctx, dir, secureJobs,
		twin{name: "a cluster with keys", args: secureArgs[0]},
		twin{name: "a cluster without", args: secureArgs[1]},
		twin{name: "an encrypted volume", args: secureArgs[0], volume: []string{"--encrypt"}})
	if err != nil {
		return err
	}
	r.TwinsResult = b.twinsResult("with keys", "without keys", secureJobs)
	for _, j := range secureJobs {
		j.target, j.cpu = encryptedTarget, 0
		r.Encrypted = append(r.Encrypted, j.compare(b.samples[j.name][2], b.samples[j.name][0]))
	}
	return nil
}

func (r *SecureResult) table() string {
	encrypted := r.TwinsResult
	encrypted.Own, encrypted.Other, encrypted.Jobs = "with keys, volume encrypted", "volume not encrypted", r.Encrypted
	return r.TwinsResult.table() + "\n" + encrypted.table() +
		fmt.Sprintf("\ncairn up to the first write: %.0f ms, %.0f ms without keys; target < %d ms: %s\n",
			r.FirstIO.SecuredMs, r.FirstIO.PlainMs, firstIOTargetMs, met(r.FirstIO.Met))
}
