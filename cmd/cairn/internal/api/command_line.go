// This file builds the command line that is equivalent to a request.

package api

import (
	"cmp"
	"reflect"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/ids"
)

// plainFlag matches a flag that needs no shell quoting.
var plainFlag = lazy.Regexp(`^--?([a-z][a-z0-9-]*(=[\w.-]*)?)?$`)

// commandLine returns the equivalent command, quoted for a shell, or "" if there is none.
func (o *op) commandLine(in any) string {
	words := o.command(in)
	if len(words) == 0 {
		return ""
	}
	words = append([]string{"cairn"}, words...)
	for i, w := range words {
		if !plainFlag().MatchString(w) {
			words[i] = ids.ShellWord(w)
		}
	}
	return strings.Join(words, " ")
}

// fixedCommand returns a command line that does not depend on the request.
func fixedCommand[In any](w ...string) func(In) []string { return func(In) []string { return w } }

// withFlags returns the command line that request.Words builds from a template.
func withFlags[In any](template string) func(In) []string {
	return func(in In) []string { return request.Words(template, &in) }
}

// SampleCommands returns, by operation, the equivalent commands of the smallest and the largest request.
func SampleCommands() map[string][]string {
	lines := map[string][]string{}
	for _, o := range table {
		if line := o.commandLine(sample(o.in, false)); line != "" {
			lines[o.name] = []string{line, o.commandLine(sample(o.in, true))}
		}
	}
	return lines
}

// sample returns an input with an example value in every field if full is set. Otherwise it has one in
// the required fields, and in those tagged `typical`.
func sample(t reflect.Type, full bool) any {
	in := reflect.New(t).Interface()
	_ = request.Decode(in, func() error { // which cannot fail
		for o := range request.Options(in) {
			optional := o.Tag.Get("query") != "" || strings.Contains(o.Tag.Get("json"), ",omit")
			if o.APIName()+o.Tag.Get("sample") != "" && (full || !optional || o.Tag.Get("typical") != "") {
				first, _, _ := strings.Cut(o.Tag.Get("enum"), ",")
				setSample(o.Value, cmp.Or(o.Tag.Get("sample"), first, strings.ToUpper(o.APIName())))
			}
		}
		return nil
	})
	return in
}

func setSample(v reflect.Value, text string) {
	if request.Parse(v, text) == nil {
		return
	}
	switch v.SetZero(); v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		setSample(v.Elem(), text)
	case reflect.Float64:
		v.SetFloat(1)
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int, reflect.Int32, reflect.Int64:
		if v.SetInt(60); v.Type() == reflect.TypeFor[request.Span]() {
			v.SetInt(int64(12 * time.Hour))
		}
	case reflect.Uint32, reflect.Uint64:
		if v.SetUint(1); strings.Contains(text, "BYTES") {
			v.SetUint(1 << 30)
		}
	case reflect.Slice:
		if one := reflect.New(v.Type().Elem()).Elem(); request.Parse(one, text) == nil {
			v.Set(reflect.Append(v, one))
		}
	case reflect.Map:
		if m := reflect.ValueOf(map[string]string{"NAME": "VALUE"}); m.Type() == v.Type() {
			v.Set(m)
		}
	}
}

// Flags returns, by operation, the flags that its options stand for.
func Flags() map[string][]string {
	flags := map[string][]string{}
	for _, o := range table {
		for option := range request.Options(reflect.New(o.in).Interface()) {
			if option.Flag != "" && option.APIName() != "" {
				flags[o.name] = append(flags[o.name], option.Flag)
			}
		}
	}
	return flags
}
