// This file implements `cairn support`.

package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/support"
)

const supportWait = 2 * time.Minute

// Support returns `cairn support`.
func Support(c *command.Cluster) *cobra.Command {
	var out output.Flag
	cmd := &cobra.Command{
		Use: "support [FILE]", Short: "Create a support bundle", Args: cobra.MaximumNArgs(1),
		Long: `Create a support bundle as a new tar.gz file, by default in the current directory. It contains the
cluster's status, events, space usage, network state and VMs, and this machine's configuration files
and logs.

Of a configuration file, it has only the settings that are known to be harmless. Keys, tokens,
passwords and guest console output are left out. Names and addresses are included, so review the
bundle before you publish it.`,
		Example: "  cairn support\n  cairn support /tmp/cairn.tar.gz",
		RunE: c.Run(supportWait, func(ctx context.Context, s *admin.Session, args []string) error {
			name := cmp.Or(strings.Join(args, ""), time.Now().Format("cairn-support-20060102-150405.tar.gz"))
			f, err := os.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
			if err != nil {
				return fmt.Errorf("cannot create the bundle; name a new file: %w", err)
			}
			if err = errors.Join(support.Write(ctx, s, localFiles(c), f), f.Close()); err != nil {
				return err
			}
			return out.Result(map[string]string{"file": name}, name)
		}),
	}
	return out.On(cmd)
}

// localFiles returns the cluster's configuration files and logs on this machine.
func localFiles(c *command.Cluster) (files []string) {
	patterns := []string{filepath.Join(config.SystemDir, "*.toml")}
	if _, err := local.Open(c.LocalDir()); err == nil && c.Meta == "" {
		d := c.LocalDir()
		patterns = []string{filepath.Join(d, "cluster.json"), filepath.Join(d, "*", "config.toml"), filepath.Join(d, "log", "*.log")}
	}
	for _, p := range patterns {
		names, _ := filepath.Glob(p) // the patterns are valid
		files = append(files, names...)
	}
	return files
}
