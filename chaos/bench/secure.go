// This file measures the cost of TLS and of encryption at rest.

package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

// secureJobs are writes, which are replicated over the network, and reads, which the local replica
// serves.
var secureJobs = []job{
	{name: "4k random write, depth 32", rw: "randwrite", block: "4k", depth: 32, target: 0.85, cpu: 1.3},
	{name: "4k random read, depth 32", rw: "randread", block: "4k", depth: 32, target: 0.97},
}

// encryptedTarget is the minimum ratio of encrypted to unencrypted IOPS.
const encryptedTarget = 0.75

// firstIOTargetMs limits the time from `cairn up` until the first write completes.
const firstIOTargetMs = 1500

// firstIORounds are enough for a time that varies little; rates need many more.
const firstIORounds = 7

// SecureResult is what `cairn bench secure -o json` prints.
type SecureResult struct {
	TwinsResult
	Encrypted []TwinResult `json:"encrypted"` // encrypted ÷ unencrypted volume
	FirstIO   FirstIO      `json:"upToFirstIO"`
}

// FirstIO is how long a new cluster takes from `cairn up` to the first write, medians.
type FirstIO struct {
	SecuredMs     float64 `json:"securedMs"`
	PlainMs       float64 `json:"plainMs"`
	TargetBelowMs float64 `json:"targetBelowMs"`
	Met           bool    `json:"met"`
}

// secureArgs are the `cairn up` arguments of the two sides: the default, and without TLS.
var secureArgs = [2][]string{nil, {"--insecure"}}

// RunSecure measures the cost of security by running the same binary with and without it, in turn.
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
	_, err = c.WriteAt(someBlock, 0)
	return float64(time.Since(begun).Microseconds()) / 1000, errors.Join(err, c.Close())
}

// secure measures three configurations: the default with TLS, without TLS, and with TLS and an
// encrypted volume.
func (b *bench) secure(ctx context.Context, dir string, r *SecureResult) error {
	err := b.twins(ctx, dir, secureJobs,
		twin{name: "a cluster with TLS", args: secureArgs[0]},
		twin{name: "a cluster without TLS", args: secureArgs[1]},
		twin{name: "an encrypted volume", args: secureArgs[0], volume: []string{"--encrypt"}})
	if err != nil {
		return err
	}
	r.TwinsResult = b.twinsResult("with TLS", "without TLS", secureJobs)
	for _, j := range secureJobs {
		j.target, j.cpu = encryptedTarget, 0
		r.Encrypted = append(r.Encrypted, j.compare(b.samples[j.name][2], b.samples[j.name][0]))
	}
	return nil
}

func (r *SecureResult) table() string {
	encrypted := r.TwinsResult
	encrypted.Own, encrypted.Other, encrypted.Jobs = "encrypted volume with TLS", "unencrypted volume", r.Encrypted
	return r.TwinsResult.table() + "\n" + encrypted.table() +
		fmt.Sprintf("\ncairn up to the first write: %.0f ms, %.0f ms without TLS; target < %d ms: %s\n",
			r.FirstIO.SecuredMs, r.FirstIO.PlainMs, firstIOTargetMs, met(r.FirstIO.Met))
}
