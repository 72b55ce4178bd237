// This file derives a command's flags from its request.

package command

import (
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/lazy"
)

// Bind gives cmd a flag for each field of *r that has the tag `flag`, except for the flags named, and returns cmd.
// The command repeats as r says. Package request describes the tags.
func Bind(cmd *cobra.Command, r any, except ...string) *cobra.Command {
	for o := range request.Options(r) {
		if o.Flag == "" || slices.Contains(except, o.Flag) {
			continue
		}
		f := o.NewFlag()
		if _, pairs := o.Value.Interface().(map[string]string); pairs && !o.Has("list") {
			f.Value = request.After(f.Value, func(text string) error { warnOfJoinedPairs(o.Flag, text); return nil })
		}
		f.Annotations = map[string][]string{FieldKey: {o.Name}}
		if cmd.Flags().AddFlag(f); o.Has("required") {
			Must(cmd.MarkFlagRequired(o.Flag))
		}
	}
	if how, declared := request.RepeatsOf(reflect.TypeOf(r).Elem()); declared {
		cmd.Annotations = annotate(cmd.Annotations, how)
	}
	if r, can := r.(interface{ Validate() error }); can && cmd.PreRunE == nil {
		cmd.PreRunE = func(*cobra.Command, []string) error { return r.Validate() }
	}
	return cmd
}

// FieldKey is the annotation of a flag from Bind that names its field.
const FieldKey = "cairn.field"

var furtherPair = lazy.Regexp(`,\s*[A-Za-z][A-Za-z0-9._/-]*=`)

// warnOfJoinedPairs reports a value that looks like several comma-separated pairs.
func warnOfJoinedPairs(flag, text string) {
	if name, value, _ := strings.Cut(text, "="); furtherPair().MatchString(value) {
		Say("%s %s has the whole text %s as its value; for several %[1]ss, give --%[1]s several times", flag, units.Shown(name), units.Shown(value))
	}
}

// LocalKey is the annotation that Local sets.
const LocalKey = "cairn.local"

// Local records why the HTTP API has no option for some flags of cmd, and returns cmd.
func Local(cmd *cobra.Command, why string, flags ...string) *cobra.Command {
	for _, name := range flags {
		Must(cmd.Flags().SetAnnotation(name, LocalKey, []string{why}))
	}
	return cmd
}

// AnyOption reports whether the command line has a flag that Bind has added.
func AnyOption(cmd *cobra.Command) (given bool) {
	cmd.Flags().Visit(func(f *pflag.Flag) { given = given || f.Annotations[FieldKey] != nil })
	return given
}
