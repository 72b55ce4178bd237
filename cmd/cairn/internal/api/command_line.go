// This file builds the command line that is equivalent to a request.

package api

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// plainFlag matches a flag that needs no shell quoting.
var plainFlag = regexp.MustCompile(`^--?([a-z][a-z0-9-]*(=[\w.-]*)?)?$`)

// commandLine returns the equivalent command, quoted for a shell, or "" if there is none.
func (o *op) commandLine(in any) string {
	words := o.command(in)
	if len(words) == 0 {
		return ""
	}
	words = append([]string{"cairn"}, words...)
	for i, w := range words {
		if !plainFlag.MatchString(w) {
			words[i] = ids.ShellWord(w)
		}
	}
	return strings.Join(words, " ")
}

// fixedCommand returns a command line that does not depend on the request.
func fixedCommand[In any](w ...string) func(In) []string { return func(In) []string { return w } }

// withFlags returns a command line that consists of words, followed by the input's fields that are
// tagged `flag`. A word such as {Name} stands for the field of that name, unless that is empty.
func withFlags[In any](words string) func(In) []string {
	return func(in In) (line []string) {
		v := reflect.ValueOf(in)
		for _, word := range strings.Fields(words) {
			if name, is := strings.CutPrefix(word, "{"); is {
				word = v.FieldByName(strings.TrimSuffix(name, "}")).String()
			}
			line = appendIf(line, word != "", word)
		}
		for name, f := range givenFlags(in) {
			line = append(line, flagWords("--"+name, f)...)
		}
		return line
	}
}

// givenFlag is the value of a field that is tagged `flag:"NAME[,FORM]"`. FORM is size, ms or seconds for
// a number with that unit, and joined for a flag whose value must follow an equals sign.
type givenFlag struct {
	value reflect.Value
	form  string
}

// givenFlags iterates over the flags whose fields are not zero.
func givenFlags(in any) func(yield func(string, givenFlag) bool) {
	return func(yield func(string, givenFlag) bool) {
		v := reflect.ValueOf(in)
		for _, f := range reflect.VisibleFields(v.Type()) {
			name, form, _ := strings.Cut(f.Tag.Get("flag"), ",")
			if value := v.FieldByIndex(f.Index); name != "" && !value.IsZero() && !yield(name, givenFlag{reflect.Indirect(value), form}) {
				return
			}
		}
	}
}

func flagWords(flag string, f givenFlag) (words []string) {
	switch v := f.value; {
	case v.Kind() == reflect.Bool && v.Bool():
		return []string{flag}
	case v.Kind() == reflect.Bool, f.form == "joined":
		return []string{fmt.Sprint(flag, "=", v)}
	case v.Kind() == reflect.Slice && v.Len() == 0:
		return []string{flag, ""}
	case v.Kind() == reflect.Slice:
		return appendEach(nil, flag, v.Interface().([]string))
	case v.Kind() == reflect.Map:
		pairs := map[string]string{}
		for key, value := range v.Seq2() {
			pairs[fmt.Sprint(key)] = fmt.Sprint(key, "=", value)
		}
		return appendEach(nil, flag, slices.Sorted(maps.Values(pairs)))
	case f.form == "size":
		return []string{flag, sizeWord(v.Uint())}
	case f.form == "seconds":
		return []string{flag, units.Span(time.Duration(v.Uint()) * time.Second)}
	case f.form == "ms" && v.CanInt():
		return []string{flag + "=" + (time.Duration(v.Int()) * time.Millisecond).String()}
	case f.form == "ms":
		return []string{flag, (time.Duration(v.Uint()) * time.Millisecond).String()}
	}
	return []string{flag, fmt.Sprint(f.value)}
}

// appendIf appends words to cmd if given is true.
func appendIf(cmd []string, given bool, words ...string) []string {
	if given {
		return append(cmd, words...)
	}
	return cmd
}

// appendEach appends a flag for each of its values.
func appendEach(cmd []string, flag string, values []string) []string {
	for _, v := range values {
		cmd = append(cmd, flag, v)
	}
	return cmd
}

// sizeWord formats a size as a command-line argument, such as 10G.
func sizeWord(n uint64) string {
	for i, unit := range []string{"T", "G", "M", "K"} {
		if shift := 40 - 10*i; n > 0 && n%(1<<shift) == 0 {
			return fmt.Sprint(n>>shift) + unit
		}
	}
	return fmt.Sprint(n)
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
	in := reflect.New(t)
	for _, f := range reflect.VisibleFields(t) {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		optional := f.Tag.Get("query") != "" || strings.Contains(options, "omitempty")
		if f.Anonymous || !f.IsExported() || optional && !full && f.Tag.Get("typical") == "" {
			continue
		}
		first, _, _ := strings.Cut(f.Tag.Get("enum"), ",")
		setSample(in.Elem().FieldByIndex(f.Index), cmp.Or(f.Tag.Get("sample"), first, strings.ToUpper(cmp.Or(f.Tag.Get("path"), f.Tag.Get("query"), name))))
	}
	return in.Interface()
}

func setSample(v reflect.Value, text string) {
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		setSample(v.Elem(), text)
	case reflect.String:
		v.SetString(text)
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int32, reflect.Int64:
		v.SetInt(60)
	case reflect.Uint32, reflect.Uint64:
		if v.SetUint(1); strings.Contains(text, "BYTES") {
			v.SetUint(1 << 30)
		}
	case reflect.Slice:
		if s := reflect.ValueOf([]string{text}); s.Type() == v.Type() {
			v.Set(s)
		}
	case reflect.Map:
		if m := reflect.ValueOf(map[string]string{"NAME": "VALUE"}); m.Type() == v.Type() {
			v.Set(m)
		}
	}
}
