// This file implements shell completion of arguments and flag values.

package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// nameLister fetches the possible values of an argument or flag from the cluster. After an error,
// nothing is completed.
type nameLister func(ctx context.Context, s *admin.Session) ([]string, error)

var volumeNames, deletedNames = namesOf(volumeops.AllVolumes()), namesOf(volumeops.DeletedVolumes())

func namesOf(volumes *pb.QueryRequest) nameLister {
	return func(ctx context.Context, s *admin.Session) (out []string, err error) {
		err = volumeops.Volumes(s).Each(ctx, volumes, func(v *pb.Volume) error {
			out = append(out, v.Name)
			return nil
		})
		return out, err
	}
}

func snapshotNames(ctx context.Context, s *admin.Session) (out []string, err error) {
	err = volumeops.Volumes(s).Each(ctx, volumeops.AllVolumes(), func(v *pb.Volume) error {
		for _, w := range volumeops.SnapshotsOf(v, nil) {
			out = append(out, ids.SnapshotName(w.Volume, w.Name))
		}
		return nil
	})
	return out, err
}

func hostNames(ctx context.Context, s *admin.Session) (out []string, err error) {
	hosts, err := s.Meta.Hosts(ctx)
	for _, h := range hosts {
		out = append(out, h.Host.Name)
	}
	return out, err
}

func storeNames(ctx context.Context, s *admin.Session) (out []string, err error) {
	hosts, err := s.Meta.Hosts(ctx)
	for _, h := range hosts {
		for _, st := range h.Stores {
			out = append(out, fmt.Sprintf("%x\ton %s", st.Store.Id, h.Host.Name))
		}
	}
	return out, err
}

func nodeNames(ctx context.Context, s *admin.Session) (out []string, err error) {
	nodes, err := s.Meta.Members(ctx)
	for _, n := range nodes {
		out = append(out, n.Name)
	}
	return out, err
}

func vmNames(ctx context.Context, s *admin.Session) (out []string, err error) {
	all, err := vmops.VMs(s).List(ctx)
	for _, v := range all {
		out = append(out, v.Name)
	}
	return out, err
}

func vmSnapshotNames(ctx context.Context, s *admin.Session) (out []string, err error) {
	all, err := vmops.VMs(s).ListSnapshots(ctx, "")
	for _, w := range all {
		out = append(out, ids.SnapshotName(w.VM, w.Name))
	}
	return out, err
}

func imageNames(ctx context.Context, s *admin.Session) (out []string, err error) {
	err = volumeops.Images(s).Each(ctx, func(g volumeops.Golden) { out = append(out, g.Name) })
	return out, err
}

func tenantNames(ctx context.Context, s *admin.Session) (out []string, err error) {
	ts, err := userops.Tenants(s).List(ctx)
	for _, t := range ts {
		if t.Name != "" {
			out = append(out, t.Name)
		}
	}
	return out, err
}

// both combines two nameListers.
func both(a, b nameLister) nameLister {
	return func(ctx context.Context, s *admin.Session) ([]string, error) {
		out, err := a(ctx, s)
		if err != nil {
			return nil, err
		}
		more, err := b(ctx, s)
		return append(out, more...), err
	}
}

// complete completes the first n arguments, or all arguments if n is negative.
func complete(c *command.Cluster, n int, of nameLister) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) (out []string, _ cobra.ShellCompDirective) {
		if n < 0 || len(args) < n {
			_ = c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) (err error) { // no completion without a cluster
				out, err = of(ctx, s)
				return err
			})
		}
		return out, cobra.ShellCompDirectiveNoFileComp
	}
}

// argumentNames selects the completion of a command's first argument, by the name of the parent
// command and the argument's placeholder in the usage line.
var argumentNames = map[string]map[string]nameLister{
	"volume":   {"NAME": volumeNames, "VOLUME": volumeNames, "NAME…": volumeNames, "NAME|id:N": deletedNames},
	"snapshot": {"VOLUME[@NAME]…": volumeNames, "[VOLUME]": volumeNames, "VOLUME@SNAPSHOT…": snapshotNames, "VM[@NAME]": vmNames, "[VM]": vmNames, "VM@SNAPSHOT…": vmSnapshotNames},
	"backup":   {"VOLUME…": volumeNames, "VM": vmNames},
	"image":    {"NAME": imageNames},
	"host":     {"NAME": hostNames},
	"store":    {"STORE": storeNames, "STORE|PATH": storeNames},
	"meta":     {"NAME": nodeNames},
	"vm":       {"NAME": vmNames, "VM": vmNames, "VM[@NAME]": vmNames, "VM@SNAPSHOT": vmSnapshotNames, "VM[@SNAPSHOT]": both(vmNames, vmSnapshotNames)},
	"place":    {"VM": vmNames},
	"disk":     {"NAME": vmNames},
	"tenant":   {"NAME": tenantNames},
	"net":      {"[HOST…]": hostNames},
	"route":    {"[HOST…]": hostNames},
}

var flagNames = map[string]nameLister{"host": hostNames, "to": hostNames, "volume": volumeNames, "image": imageNames, "tenant": tenantNames}

// addCompletion registers completion functions for cmd and all commands below it.
func addCompletion(c *command.Cluster, cmd *cobra.Command) {
	own := cmd.LocalNonPersistentFlags() // each call builds a new flag set
	for flag, of := range flagNames {
		if f := own.Lookup(flag); f != nil && f.Value.Type() == "string" {
			command.Must(cmd.RegisterFlagCompletionFunc(flag, complete(c, -1, of)))
		}
	}
	if cmd.Flags().Lookup("output") != nil {
		command.Must(cmd.RegisterFlagCompletionFunc("output", cobra.FixedCompletions([]string{"table", "json"}, cobra.ShellCompDirectiveNoFileComp)))
	}
	path := command.Canonical(cmd)
	of, n := propertiesOf(cmd).names, 1
	words := strings.Fields(cmd.Use)
	if of == nil && len(words) > 1 && cmd.HasParent() {
		parents := strings.Fields(path)
		of = argumentNames[parents[len(parents)-2]][words[1]]
	}
	if strings.Contains(cmd.Use, "…") || path == "cairn volume diff" {
		n = -1
	}
	if strings.HasPrefix(cmd.Use, "create NAME") || strings.HasPrefix(cmd.Use, "import NAME") { // a new name
		of = nil
	}
	if of != nil && cmd.ValidArgsFunction == nil {
		files := n == 1 && len(words) > 2 // the argument after the name may be a file
		cmd.ValidArgsFunction = func(x *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
			if files && len(args) > 0 {
				return nil, cobra.ShellCompDirectiveDefault
			}
			return complete(c, n, of)(x, args, typed)
		}
	}
	for _, sub := range cmd.Commands() {
		addCompletion(c, sub)
	}
}
