// This file gives commands --if-not-exists, --if-exists and the JSON key "changed".

package command

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/status"
)

// repeatsKey is the annotation that holds a command's request.Repeats, as JSON.
const repeatsKey = "cairn.repeats"

// Acts returns the annotations of a command that has no request, and repeats like request.Acts. Any other
// command learns from [Bind] how it repeats.
func Acts() map[string]string { return annotate(nil, request.Repeats{}) }

// Sets is like Acts, for request.Sets.
func Sets(kind string) map[string]string { return annotate(nil, request.Repeats{Kind: kind}) }

// Creates is like Acts, for request.Creates.
func Creates() map[string]string { return annotate(nil, request.Repeats{Creates: true}) }

// Removes is like Acts, for request.Removes without a kind.
func Removes() map[string]string { return annotate(nil, request.Repeats{Removes: true}) }

// annotate returns a command's annotations, which may be nil, together with how it repeats.
func annotate(annotations map[string]string, how request.Repeats) map[string]string {
	if annotations[repeatsKey] != "" {
		panic("a command says twice how it repeats") // a programming error
	}
	text, err := json.Marshal(how)
	Must(err)
	all := map[string]string{repeatsKey: string(text)}
	maps.Copy(all, annotations)
	return all
}

// RepeatsOf returns how cmd repeats, and whether it says so. One that does not changes nothing.
func RepeatsOf(cmd *cobra.Command) (how request.Repeats, declared bool) {
	text, declared := cmd.Annotations[repeatsKey]
	if declared {
		Must(json.Unmarshal([]byte(text), &how))
	}
	return how, declared
}

type repeatKey struct{}

// RepeatOf returns the running command's options for repeats, and receives its findings.
func RepeatOf(ctx context.Context) *admin.Repeat {
	r, _ := ctx.Value(repeatKey{}).(*admin.Repeat)
	return cmp.Or(r, &admin.Repeat{})
}

// Repeatable adds the flags for repeats to a command that changes something, and -o if it lacks that.
func (c *Cluster) Repeatable(cmd *cobra.Command) {
	how, declared := RepeatsOf(cmd)
	if !declared {
		return
	}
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
	request.Repeats
	*admin.Repeat
}

func (r repeatedRun) run(args []string, run func([]string) error) (err error) {
	asJSON, other := output.Of(r.cmd).JSON(), slices.IndexFunc(r.Unless, r.cmd.Flags().Changed)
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
	case !r.Removes && (asJSON || r.Tells):
		if same, err = r.watch(admin.Object{Kind: r.Kind, Name: strings.Join(args[:min(1, len(args))], "")}); err != nil {
			return err
		}
	}
	changed := sync.OnceValue(func() bool { return r.Changed || !r.Unchanged && !same() })
	if asJSON {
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
