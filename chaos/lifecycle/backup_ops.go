package lifecycle

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// backupOperations move data out of the cluster and back in.
func backupOperations() []*operation {
	aBackup := func(g *generator) string { return g.oneOf(sortedKeys(g.model.backups)...) }
	return []*operation{
		{name: "backup", args: []argument{argVolume, argName, "changes|full|idle"}, commands: []string{"volume backup", "volume backup create"}, weight: 6, calls: 16, plan: planBackup,
			draw: func(g *generator) []string {
				return all(g.volume(nil), g.name("b"), g.oneOf("changes", "changes", "changes", "full"))
			}},
		{name: "restore", args: []argument{argName, argNew, argCopies, argKey}, commands: []string{"volume restore"}, weight: 5, calls: 12, after: "backup", plan: planRestore,
			draw: func(g *generator) []string { return all(aBackup(g), g.newVolume(), g.oneOf(g.replicas...), g.key()) }},
		{name: "backup-rm", args: []argument{argName}, commands: []string{"volume backup rm"}, weight: 2, after: "backup", plan: planBackupRemoval,
			draw: func(g *generator) []string { return all(aBackup(g)) }},
		{name: "export", args: []argument{argVolume}, commands: []string{"volume export"}, weight: 2, calls: 6, plan: planExport, draw: anyVolume},
		{name: "import", args: []argument{argNew, argSize, argCopies, argKey, argNumber}, commands: []string{"volume import"}, weight: 3, calls: 12, plan: planImport, draw: drawImport},
	}
}

func drawImport(g *generator) []string {
	return all(g.newVolume(), g.size(), g.oneOf(g.replicas...), g.key(), g.number(1_000_000))
}

func (r *round) repository() string { return filepath.Join(r.dir, "repository") }

func planBackup(r *round, a []string) *command {
	v := r.usable(a[0])
	if _, exists := r.model.backups[a[1]]; v == nil || exists {
		return nil
	}
	c := &command{args: r.decrypting("volume", "backup", "create", v.name, r.repository()), volumes: a[:1], promised: !r.seen(a[0]).Parting, busy: a[2] != "idle"}
	if a[2] == "full" {
		c.args = append(c.args, "--full")
	}
	c.effect = func(m *model) { m.backups[a[1]] = backup{image: m.volumes[a[0]].copy(), of: *m.volumes[a[0]]} }
	c.then = func(ctx context.Context, out string) error {
		b := r.model.backups[a[1]]
		b.name = strings.TrimSpace(out)
		r.model.backups[a[1]] = b
		err := r.verifyBackup(ctx, a[1])
		if len(r.model.backups) > maxBackups { // it stays in the repository, unchecked
			delete(r.model.backups, sortedKeys(r.model.backups)[0])
		}
		return err
	}
	return c
}

func (r *round) verifyBackups(ctx context.Context) error {
	for _, id := range sortedKeys(r.model.backups) {
		if err := r.verifyBackup(ctx, id); err != nil {
			return err
		}
	}
	return r.verifyVMBackup(ctx)
}

func (r *round) verifyBackup(ctx context.Context, id string) error {
	b := r.model.backups[id]
	err := r.readBackup(ctx, &b)
	r.model.backups[id] = b
	return err
}

// readBackup reads a backup without the cluster.
func (r *round) readBackup(ctx context.Context, b *backup) error {
	file := filepath.Join(r.dir, "backup.raw")
	args := []string{"volume", "backup", "export", r.repository(), b.name, file}
	if b.registered {
		args = []string{"backup", "export", r.registeredDir(), b.name, file, "--passphrase-file", r.secretFile()}
	}
	if _, err := r.must(ctx, r.decrypting(args...)...); err != nil {
		return err
	}
	b.image = b.copy() // reading narrows down the possible values
	return errors.Join(readFile(file, b.image, "backup "+b.name), os.Remove(file))
}

func readFile(name string, want image, what string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	st, err := f.Stat()
	if err == nil {
		err = readAll(f, st.Size(), want, what)
	}
	return errors.Join(err, f.Close())
}

func planRestore(r *round, a []string) *command {
	b, exists := r.model.backups[a[0]]
	name, replicas := a[1], number(a[2])
	if !exists || r.model.volumes[name] != nil || a[3] == rareKey {
		return nil
	}
	flags, key := encryption(a[3])
	keys := []string{key}
	if key == "" {
		keys = b.of.keys
	}
	return r.inRepositoryOf(b, &command{args: append([]string{"volume", "restore", r.repository(), b.name, name, "--replicas", a[2]}, flags...), volumes: a[1:2],
		promised: r.roomFor(replicas) && !slices.Contains(keys, rareKey),
		effect:   func(m *model) { m.restore(b, name, replicas, keys) }})
}

// inRepositoryOf makes a command name the registered repository if the backup is there.
func (r *round) inRepositoryOf(b backup, c *command) *command {
	if !b.registered {
		return c
	}
	c.args[slices.Index(c.args, r.repository())], c.setup = registered, r.register
	return when(r.canRunTasks(), c)
}

// planBackupRemoval does not require success: no backup can be removed while another is unfinished.
func planBackupRemoval(r *round, a []string) *command {
	b, exists := r.model.backups[a[0]]
	if !exists {
		return nil
	}
	gone := func(m *model) { delete(m.backups, a[0]) }
	return r.inRepositoryOf(b, &command{args: []string{"volume", "backup", "rm", r.repository(), b.name}, volumes: []string{}, effect: gone, aborted: []effect{gone},
		then: func(ctx context.Context, _ string) error { return r.verifyBackups(ctx) }})
}

func planImport(r *round, a []string) *command {
	name, replicas, file := a[0], number(a[2]), filepath.Join(r.dir, "import.raw")
	if r.model.volumes[name] != nil || a[3] == rareKey {
		return nil
	}
	source, rng := image{bytesOf(a[1]), contents{}}, rand.New(rand.NewPCG(uint64(number(a[4])), 2))
	var writes []write
	for range 8 {
		writes = append(writes, r.drawWrite(rng, source.size))
		writes[len(writes)-1].applyTo(source.contents)
	}
	flags, key := encryption(a[3])
	return &command{args: slices.Concat([]string{"volume", "import", name, file, "--format", "raw", "--replicas", a[2]}, flags), volumes: a[:1], promised: r.roomFor(replicas),
		scratch: file, first: func() error { return writeImage(file, source.size, writes) },
		effect: func(m *model) { m.add(name, source, replicas, key) }}
}

func writeImage(name string, size int64, writes []write) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	err = f.Truncate(size)
	for _, w := range writes {
		_, e := f.WriteAt(w.bytes(), w.offset)
		err = errors.Join(err, e)
	}
	return errors.Join(err, f.Close())
}
