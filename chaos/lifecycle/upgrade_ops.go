// This file upgrades a round's cluster to a copy of its program that reports a later release. The
// state version stays the same, so `upgrade finish` and `rollback` must change nothing.

package lifecycle

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
)

func upgradeOperations() []*operation {
	return []*operation{
		{name: "upgrade-end", args: []argument{"finish|rollback"}, commands: []string{"upgrade finish", "upgrade rollback"}, weight: 1, calls: 8,
			draw: func(g *generator) []string { return all(g.oneOf("finish", "rollback")) },
			plan: func(_ *round, a []string) *command {
				if a[0] == "finish" {
					return &command{args: []string{"upgrade", "finish"}, promised: true}
				}
				return &command{args: []string{"upgrade", "rollback", "--exec", "false {machine}"}}
			}},
		{name: "upgrade", args: []argument{"works|fails-once"}, commands: []string{"upgrade"}, weight: 1, calls: 150, slow: true, plan: planUpgrade,
			draw: func(g *generator) []string { return when(!g.impaired(), all(g.oneOf("works", "works", "fails-once"))) }},
	}
}

// relabel writes a copy of a program whose release begins with 9.
func relabel(ctx context.Context, program, dir string) (string, error) {
	var version struct{ Release string }
	out, err := exec.CommandContext(ctx, program, "version", "-o", "json").Output()
	if err = cmp.Or(err, json.Unmarshal(out, &version)); err != nil || version.Release == "" {
		return "", fmt.Errorf("an upgrade needs a program that reports its release, and %s prints %q (%v)", program, out, err)
	}
	b, err := os.ReadFile(program)
	if err != nil {
		return "", err
	}
	syscall.ForkLock.RLock() // a child that inherits the open file would keep it from being run
	defer syscall.ForkLock.RUnlock()
	file := filepath.Join(dir, "cairn")
	return file, os.WriteFile(file, bytes.ReplaceAll(b, []byte(version.Release), []byte("9"+version.Release[1:])), 0o700)
}

// planUpgrade allows pauses, because most rounds have one metadata node or volumes with one replica.
func planUpgrade(r *round, a []string) *command {
	s, fails := &service{victim: r.metas[0]}, a[0] == "fails-once"
	s.serve = func(words []string) error {
		r.trace("  %s on %s", words[0], words[1])
		for _, d := range r.daemons() {
			if r.ip(d.machine) != words[1] {
				continue
			}
			stop(syscall.SIGTERM, d)
			if d.program = s.program; words[0] == "undo" {
				d.program = ""
			}
			if err := r.start(d); err != nil {
				return err
			}
		}
		if fails {
			fails = false
			return errRequestFails
		}
		return nil
	}
	c := &command{resumes: true, service: s,
		args: []string{"upgrade", "--exec", request("install {machine}"), "--undo", request("undo {machine}"), "--allow-pause", "--timeout", r.patience.String()}}
	c.setup = func(ctx context.Context) (err error) {
		if s.program, err = r.nextRelease(); err != nil {
			return err
		}
		return inOrder(ctx, r.returnToService, r.settle)
	}
	c.cleanup = func(ctx context.Context) error {
		if i := slices.IndexFunc(r.daemons(), func(d *daemon) bool { return cmp.Or(d.program, r.program) != s.program }); i >= 0 {
			return violated(settings, "the upgrade ended with status 0, and has left out %s", r.daemons()[i].name)
		}
		r.program = s.program
		if err := r.resume(ctx); err != nil {
			return err
		}
		if left := r.outOfService(); len(left) > 0 {
			return violated(settings, "the upgrade ended with status 0, and has left %v in maintenance", left)
		}
		return nil
	}
	return when(!r.impaired(), c)
}
