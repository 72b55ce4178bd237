package testkit

import (
	"reflect"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/netplane/topology"
)

// PrimaryName returns the name of a command, or of the command that it is an alias of, without
// "cairn ".
func PrimaryName(c *cobra.Command) string { return strings.TrimPrefix(command.Canonical(c), "cairn ") }

// PrimaryNames applies primaryName to the names of commands. Unknown names stay as they are.
func PrimaryNames(root *cobra.Command, names []string) (out []string) {
	for _, name := range names {
		if c, rest, err := root.Find(strings.Fields(name)); err == nil && len(rest) == 0 {
			name = PrimaryName(c)
		}
		out = append(out, name)
	}
	return out
}

// ConfigKeys are the keys of all configuration files, with their types.
func ConfigKeys() map[string]bool {
	is := map[string]bool{}
	var walk func(path string, x reflect.Type)
	walk = func(path string, x reflect.Type) {
		for x.Kind() == reflect.Pointer {
			x = x.Elem()
		}
		switch {
		case x.Kind() == reflect.Slice:
			walk(path+"[]", x.Elem())
		case x.Kind() == reflect.Struct && x.PkgPath() != "net/netip":
			for f := range x.Fields() {
				f := f
				name, _, _ := strings.Cut(f.Tag.Get("toml"), ",")
				if f.Anonymous && name == "" {
					walk(path, f.Type)
				} else if name != "" && name != "-" {
					walk(path+"."+name, f.Type)
				}
			}
		default:
			is[path+" "+x.Kind().String()] = true
		}
	}
	walk("meta", reflect.TypeFor[config.MetaNode]())
	walk("host", reflect.TypeFor[config.Host]())
	walk("network", reflect.TypeFor[topology.Topology]())
	return is
}
