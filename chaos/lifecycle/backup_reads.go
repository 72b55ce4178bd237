// This file reads backups over NBD, and salvages damaged ones.

package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

func backupReads() []*operation {
	return []*operation{{name: "backup-attach", args: []argument{argName}, weight: 2, after: "task-backup", event: attachBackup,
		draw: func(g *generator) []string { return all(g.oneOf(sortedKeys(g.model.backups)...)) }}}
}

// attachBackup reads a backup while `backup attach` serves it, and ends that command with Ctrl-C.
func attachBackup(ctx context.Context, r *round, a []string) error {
	b, exists := r.model.backups[a[0]]
	if !exists || b.registered && !r.canRunTasks() {
		return errSkipped
	}
	repository, socket := r.repository(), filepath.Join(r.dir, "backup.sock")
	if b.registered {
		if err := r.register(ctx); err != nil {
			return err
		}
		repository = registered
	}
	var readErr error
	res, err := r.cairn(ctx, func(cmd *exec.Cmd) error {
		if err := cmd.Start(); err != nil {
			return err
		}
		readErr = r.eventually(ctx, func() error {
			disk, err := nbdclient.Dial(ctx, "nbd+unix:///?socket="+socket, nil)
			if err != nil {
				return violated(progress, "backup %s is not served: %v", b.name, err)
			}
			return final(errors.Join(readAll(disk, int64(disk.Size()), b.copy(), "attached backup "+b.name), disk.Close()))
		})
		_ = cmd.Process.Signal(os.Interrupt) // if it has ended, its status says why
		return nil
	}, "backup", "attach", repository, b.name, "--socket", socket)
	if r.trace("  %v", res); err == nil && res.status != 0 {
		err = violated(refusal, "%v", res)
	}
	return errors.Join(readErr, err)
}

// salvage restores a damaged backup to a temporary volume. That must have zeros in the ranges that the
// command lists, and the model's contents everywhere else.
func (r *round) salvage(ctx context.Context, b backup) error {
	const name = "salvaged"
	res, err := r.cairn(ctx, nil, "backup", "restore", registered, b.name, name, "--salvage", "--replicas", "1", "--no-encrypt", "--tenant", "")
	if r.trace("  %v", res); err != nil {
		return err
	}
	want, ranges := b.copy(), 0
	for line := range strings.Lines(res.err) {
		var length, from int64
		if _, err := fmt.Sscanf(line, "lost: %d bytes at offset %d", &length, &from); err == nil {
			ranges++
			maps.DeleteFunc(want.contents, func(offset int64, _ []stamp) bool { return offset >= from && offset < from+length })
		}
	}
	if res.status != 1 || ranges == 0 {
		return violated(data, "%v; the backup is damaged, so the command should list the lost ranges and fail", res)
	}
	if err := r.verifyExport(ctx, name, want); err != nil {
		return err
	}
	_, err = r.insist(ctx, "volume", "rm", name, "--now")
	return cmp.Or(err, r.observe(ctx))
}
