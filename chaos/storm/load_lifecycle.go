// This file implements the lifecycle load: shrinks, backups, restores, clones, undeletes and
// rollbacks, with the data checked after each step.

package storm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/proto/ids"
)

// The blocks used in each volume: a few in its first chunk and one in its second.
const (
	lifeBlocks = 4
	lifeTail   = 100 << 20
)

// content maps block offsets to the text that each block starts with; "" means zeros.
type content map[int64]string

// life takes a volume through all administrative operations and knows its expected content at each
// step. After the first failure, all further steps do nothing.
type life struct {
	*commands
	ctx  context.Context
	rng  *rand.Rand
	name string
	err  error
}

// newLife returns a life that runs to completion even if ctx ends first.
func (p *play) newLife(ctx context.Context, rng *rand.Rand, name string) *life {
	return &life{commands: newCommands(p.rig, p.x.Number), ctx: context.WithoutCancel(ctx), rng: rng, name: name}
}

// lifecycle runs one volume after another through its life until ctx ends.
func (p *play) lifecycle(ctx context.Context) error {
	rng := rand.New(rand.NewPCG(p.x.Seed, 3000))
	for n := 1; ctx.Err() == nil; n++ {
		l := p.newLife(ctx, rng, fmt.Sprintf("life-%d-%d", p.x.Number, n))
		if l.live(); l.err != nil {
			return fmt.Errorf("volume %s: %w", l.name, l.err)
		}
	}
	return nil
}

func (l *life) live() {
	has := content{lifeTail: "tail"}
	for i := range int64(lifeBlocks) {
		has[i*check.BlockBytes] = fmt.Sprint("first ", i)
	}
	create := []string{"create", l.name, "--size", "128M"}
	if l.rng.IntN(2) == 0 {
		create = append(create, "--encrypt")
	}
	l.volume(create...)
	l.write(has, has)
	l.shrink(has)
	first, then := ids.SnapshotName(l.name, "first"), maps.Clone(has)
	l.volume("snapshot", "create", l.name, "--name", "first")
	l.backUp(has)
	l.undelete(first, then)
	l.expect("after removing a snapshot between two others", l.name, has)
	l.expect("at the end", first, then)
	l.volume("rollback", first)
	l.expect("after a rollback", l.name, then)
	l.volume("rm", l.name, "--now")
}

// shrink permanently removes the second chunk, grows the volume again, and writes there.
func (l *life) shrink(has content) {
	l.volume("resize", l.name, "--size", "64M", "--discard-tail")
	l.volume("undo-shrink", l.name, "--forget")
	l.volume("resize", l.name, "--size", "128M")
	has[lifeTail] = ""
	l.compare("after a shrink", l.name, has)
	l.write(has, content{lifeTail: "second tail"})
	l.volume("detach", l.name, "--force")
	l.expect("after growing again", l.name, has)
}

// backUp makes two backups and restores the second. Between them a snapshot is created and removed;
// two branches depend on it, so its layer remains.
func (l *life) backUp(has content) {
	repo, again := filepath.Join(l.r.run(), l.name), l.name+"-restored"
	l.volume("backup", l.name, repo, "--no-encrypt")
	l.write(has, content{check.BlockBytes: "second", 2 * check.BlockBytes: "", lifeTail: "third tail"})
	l.volume("snapshot", "create", l.name, "--name", "between")
	l.volume("snapshot", "create", l.name, "--name", "aside")
	l.volume("detach", l.name, "--force")
	between := ids.SnapshotName(l.name, "between")
	l.volume("rollback", between)
	l.write(has, content{3 * check.BlockBytes: "third"})
	l.volume("detach", l.name, "--force")
	l.volume("snapshot", "rm", between)
	l.volume("backup", l.name, repo, "--no-encrypt")
	l.volume("snapshot", "rm", ids.SnapshotName(l.name, "aside"))
	l.volume("restore", repo, l.name, again)
	l.expect("after a restore", again, has)
	l.volume("rm", again, "--now")
	l.err = errors.Join(l.err, os.RemoveAll(repo))
}

// undelete deletes and undeletes a clone, and checks that its snapshot cannot be removed meanwhile.
func (l *life) undelete(snapshot string, has content) {
	clone := l.name + "-clone"
	l.volume("clone", snapshot, clone)
	l.volume("rm", clone)
	if l.err != nil {
		return
	}
	if _, err := l.r.Cairn(l.ctx, "volume", "snapshot", "rm", snapshot); err == nil {
		l.err = fmt.Errorf("%s was removed although its clone can still be undeleted", snapshot)
	}
	l.volume("undelete", clone)
	l.expect("after an undelete", clone, has)
	l.volume("rm", clone, "--now")
}

// volume runs a `cairn volume` command.
func (l *life) volume(args ...string) {
	if l.err == nil {
		_, l.err = l.ask(l.ctx, append([]string{"volume"}, args...)...)
	}
}

// write durably applies changes to the volume and to the model has.
func (l *life) write(has, changes content) {
	l.use(l.name, func(d check.Device) (err error) {
		for off, text := range changes {
			if text == "" {
				err = errors.Join(err, d.WriteZeroes(off, check.BlockBytes))
			} else {
				_, werr := d.WriteAt(blockOf(text), off)
				err = errors.Join(err, werr)
			}
		}
		return errors.Join(err, d.Flush())
	})
	maps.Copy(has, changes)
}

func blockOf(text string) []byte {
	return append([]byte(text), make([]byte, check.BlockBytes-len(text))...)
}

// expect checks the content of a volume or snapshot and detaches it.
func (l *life) expect(when, name string, want content) {
	l.compare(when, name, want)
	l.volume("detach", name, "--force")
}

func (l *life) compare(when, name string, want content) {
	l.use(name, func(d check.Device) error {
		got := make([]byte, check.BlockBytes)
		for off, text := range want {
			if _, err := d.ReadAt(got, off); err != nil {
				return fmt.Errorf("%s, byte %d of %s: %w", when, off, name, err)
			}
			if !bytes.Equal(got, blockOf(text)) {
				return fmt.Errorf("%s, the block at byte %d of %s starts with %q, expected %q", when, off, name, strings.TrimRight(string(got[:32]), "\x00"), text)
			}
		}
		return nil
	})
}

// use attaches a volume on any host and calls do, retrying if the connection is lost.
func (l *life) use(name string, do func(check.Device) error) {
	if l.err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(l.ctx, healWait)
	defer cancel()
	var answer error
	err := l.r.Await(ctx, name+" responds", func(ctx context.Context) (bool, string, error) {
		uri, err := l.attach(ctx, name, l.rng)
		if err != nil {
			return false, "", err
		}
		d, err := check.NBD(uri, nil)(ctx)
		if err != nil {
			return false, "", err
		}
		answer = using(ctx, d, do)
		return !errors.Is(answer, check.ErrDisconnected) && !isGone(answer), fmt.Sprint(answer), nil
	})
	l.err = errors.Join(err, answer)
}
