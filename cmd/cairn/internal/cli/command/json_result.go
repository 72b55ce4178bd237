// This file adds -o json to commands that print no result as a table.

package command

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

// WithResult adds -o to cmd. With -o json, the value that result returns is printed after cmd has
// succeeded. The RunE of cmd must be set, and must write nothing to standard output.
func WithResult(cmd *cobra.Command, result func(ctx context.Context, args []string) (any, error)) *cobra.Command {
	var out output.Flag
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := run(cmd, args); err != nil || !out.JSON() {
			return err
		}
		v, err := result(cmd.Context(), args)
		if err != nil {
			return fmt.Errorf("the command succeeded, but its result cannot be read: %w", err)
		}
		return out.Show(v, nil, nil)
	}
	return out.On(cmd)
}

// WithObject is WithResult for an object that is read from the cluster.
func (c *Cluster) WithObject(cmd *cobra.Command, read func(ctx context.Context, s *admin.Session, args []string) (any, error)) *cobra.Command {
	return WithResult(cmd, func(ctx context.Context, args []string) (v any, err error) {
		err = c.With(ctx, Wait, func(ctx context.Context, s *admin.Session) (err error) {
			v, err = read(ctx, s, args)
			return err
		})
		return v, err
	})
}

// WithVolume is WithResult for the volume that name picks from the arguments.
func (c *Cluster) WithVolume(cmd *cobra.Command, name func(args []string) string) *cobra.Command {
	return c.WithObject(cmd, func(ctx context.Context, s *admin.Session, args []string) (any, error) {
		v, err := s.Meta.Volume(ctx, name(args))
		if err != nil {
			return nil, err
		}
		return volumeops.ViewVolume(v), nil
	})
}

// Arg returns a function that picks the argument with index i.
func Arg(i int) func(args []string) string { return func(args []string) string { return args[i] } }

// WithFile is WithResult for a command that writes the file named by its last argument. It refuses
// -o json if that argument is "-".
func WithFile(cmd *cobra.Command) *cobra.Command {
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if args[len(args)-1] == "-" && cmd.Flag("output").Value.String() == "json" {
			return Usagef("-o json needs standard output, so the file cannot be -")
		}
		return nil
	}
	return WithResult(cmd, func(_ context.Context, args []string) (any, error) {
		return map[string]string{"file": args[len(args)-1]}, nil
	})
}
