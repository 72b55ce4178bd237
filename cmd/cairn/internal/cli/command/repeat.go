// This file gives commands --if-not-exists, --if-exists and the JSON key "changed".

package command

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/status"
)

// Repeats declares what a second run of a command does. The zero value is an action that has an effect
// each time, or whose effect cannot be observed: it always reports a change.
type Repeats struct {
	// Creates adds --if-not-exists. The command's service compares the existing object; see admin.Repeat.
	Creates bool
	// Removes adds --if-exists. Without Kind, the service looks for the object.
	Removes bool
	// Kind is the kind of admin.Object that the command removes, or that shows everything that it changes.
	// Each argument of a removal names one; otherwise the first does.
	Kind string
	// Part means that the first two arguments together name the object.
	Part bool
	// Unless lists the flags with which the command does something else, which always counts as a change.
	Unless []string
	// Only names the flag without which the command only reads.
	Only string
	// Tells makes the command say so if it has changed nothing, in place of its confirmation.
	Tells bool
}

type repeatKey struct{}

// RepeatOf returns the running command's options for repeats, and receives its findings.
func RepeatOf(ctx context.Context) *admin.Repeat {
	r, _ := ctx.Value(repeatKey{}).(*admin.Repeat)
	return cmp.Or(r, &admin.Repeat{})
}

// Repeatable adds the flags that how asks for to cmd, and -o if it lacks that.
func (c *Cluster) Repeatable(cmd *cobra.Command, how Repeats) {
	r, run := &admin.Repeat{}, cmd.RunE
	if cmd.Flags().Lookup("output") == nil {
		new(output.Flag).On(cmd)
	}
	if how.Creates {
		cmd.Flags().BoolVar(&r.IfNotExists, "if-not-exists", false, "succeed if it already exists with these settings")
		Local(cmd, "it is the query parameter ifNotExists", "if-not-exists")
	}
	if how.Removes {
		cmd.Flags().BoolVar(&r.IfExists, "if-exists", false, "succeed if it does not exist")
		Local(cmd, "it is the query parameter ifExists", "if-exists")
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		cmd.SetContext(context.WithValue(cmd.Context(), repeatKey{}, r))
		rr := repeatedRun{c, cmd, how, r}
		return rr.run(args, func(args []string) error { return run(cmd, args) })
	}
}

// repeatedRun is one run of a command that changes something.
type repeatedRun struct {
	cluster *Cluster
	cmd     *cobra.Command
	Repeats
	*admin.Repeat
}

func (r repeatedRun) run(args []string, run func([]string) error) (err error) {
	json, other := output.Of(r.cmd).JSON(), slices.IndexFunc(r.Unless, r.cmd.Flags().Changed)
	dryRun, _ := r.cmd.Flags().GetBool("dry-run") // false for a command without the flag
	same, do := func() bool { return dryRun }, func() error { return run(args) }
	switch {
	case r.Only != "" && !r.cmd.Flags().Changed(r.Only):
		return do()
	case other >= 0 && r.IfNotExists:
		return Usagef("--if-not-exists cannot be combined with --%s", r.Unless[other])
	case other >= 0 || r.Kind == "":
	case r.IfExists:
		do = func() error { return r.removeIfExists(args, run) }
	case !r.Removes && (json || r.Tells):
		if same, err = r.watch(admin.Object{Kind: r.Kind, Name: strings.Join(args[:min(1, len(args))], "")}); err != nil {
			return err
		}
	}
	changed := sync.OnceValue(func() bool { return r.Changed || !r.Unchanged && !same() })
	if json {
		err = output.WithChanged(changed, do)
	} else {
		err = do()
	}
	if err == nil && r.Tells && !changed() {
		r.Unchanged = true
		Say("%s %s already has these settings", r.Kind, args[0])
	}
	return err
}

// watch returns a function that reports whether an object is certainly as it is now.
func (r repeatedRun) watch(o admin.Object) (same func() bool, err error) {
	read := func() (sum string, err error) {
		err = r.cluster.With(r.cmd.Context(), Wait, func(ctx context.Context, s *admin.Session) (err error) {
			sum, err = s.Fingerprint(ctx, o)
			return err
		})
		return sum, err
	}
	before, err := read()
	if status.Of(err) == status.Timeout { // do not wait twice; the command explains other errors better
		return nil, err
	}
	return func() bool {
		after, err := read()
		return err == nil && after == before
	}, nil
}

// permanent reports whether a removal allows no undelete.
func (r repeatedRun) permanent() bool {
	now, _ := r.cmd.Flags().GetBool("now") // false for a command without the flag
	if now || !r.cmd.Flags().Changed("keep") {
		return now
	}
	keep, _ := units.ParseSpan(r.cmd.Flag("keep").Value.String()) // the flag has checked it
	return keep == 0
}

func (r repeatedRun) removeIfExists(args []string, run func([]string) error) error {
	r.IfExists = false // the service has nothing to add
	names, remove := args, run
	if r.Part {
		names, remove = []string{args[0] + "/" + args[1]}, func([]string) error { return run(args) }
	}
	return r.cluster.With(r.cmd.Context(), Long, func(ctx context.Context, s *admin.Session) error {
		changed, err := s.RemoveIfExists(ctx, r.Kind, names, r.permanent(), remove)
		r.Unchanged = !changed
		return err
	})
}
