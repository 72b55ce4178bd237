// This file completes a VM's settings from this machine: its files, working directory and time zone.

package vm

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/vmhook/machine"
	"github.com/cairnstore/cairn/vmhook/seed"
)

// seedFlags name the files with the content of a cloud-init seed.
type seedFlags struct {
	keys     []string
	userData string
}

// bindSettings defines the flags of `cairn vm create` or `set`, whose request is r.
func bindSettings(cmd *cobra.Command, r any, files *seedFlags, keysUsage, userDataUsage string) *cobra.Command {
	command.Bind(cmd, r)
	cmd.Flags().StringArrayVar(&files.keys, "ssh-key", nil, keysUsage)
	cmd.Flags().StringVar(&files.userData, "user-data", "", userDataUsage)
	return command.Local(cmd, "the API takes the file's contents", "ssh-key", "user-data")
}

// completeSettings makes the paths in r absolute, and reads the files that were named.
func completeSettings(cmd *cobra.Command, r *vmops.VMSettings, files seedFlags) (content vmops.SeedChange, err error) {
	if r.Queues != nil && (*r.Queues < 1 || *r.Queues > state.MaxQueues) { // in the API, 0 is the default
		return content, command.Usagef("--queues %d must be between 1 and %d", *r.Queues, state.MaxQueues)
	}
	r.LocalTimezone = localTimezone()
	for _, path := range []*string{r.Kernel, r.Initrd} {
		if path == nil || *path == "" {
			continue
		}
		if *path, err = filepath.Abs(*path); err != nil {
			return content, err
		}
		if _, err := os.Stat(*path); errors.Is(err, fs.ErrNotExist) {
			command.Say("warning: %s does not exist on this machine; it must exist on the VM's host", *path)
		}
	}
	keys, userData, err := files.read()
	if files.keys != nil {
		content.Keys = &keys
	}
	if cmd.Flags().Changed("user-data") {
		content.UserData = new(string(userData))
	}
	return content, err
}

// read reads the files. An empty name stands for no file.
func (i *seedFlags) read() (all []string, userData []byte, err error) {
	for _, file := range i.keys {
		if file == "" {
			continue
		}
		b, err := text.ReadFile(backupops.AtHome(file))
		if err != nil {
			return nil, nil, fmt.Errorf("cannot read the SSH keys: %w", err)
		}
		keys, err := seed.ParseKeys(b)
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", file, err)
		}
		all = append(all, keys...)
	}
	if i.userData != "" {
		if userData, err = text.ReadFile(backupops.AtHome(i.userData)); err != nil {
			return nil, nil, fmt.Errorf("cannot read the user data: %w", err)
		}
	}
	return all, userData, nil
}

// localTimezone returns the name of this machine's time zone, or UTC if it has none.
func localTimezone() string {
	link, _ := os.Readlink("/etc/localtime") // it may be missing, or a copy
	name := strings.TrimPrefix(cmp.Or(os.Getenv("TZ"), link), ":")
	if _, below, found := strings.Cut(name, "zoneinfo/"); found {
		name = below
	}
	if _, err := machine.LoadTimezone(name); err != nil || name == "" {
		return "UTC"
	}
	return name
}
