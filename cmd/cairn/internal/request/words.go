// This file turns a request into the words of a command line.

package request

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/lazy"
)

var placeholder = lazy.Regexp(`@?\{\w+\}`)

// Words returns the words of template, followed by the flags of the options of *r that are given. In template, {Name}
// stands for the field of that name, and gives several words for a slice. An empty field is left out, with the @ before it.
func Words(template string, r any) (line []string) {
	v := reflect.ValueOf(r).Elem()
	for word := range strings.FieldsSeq(template) {
		if f := v.FieldByName(strings.Trim(word, "{}")); word[0] == '{' && f.Kind() == reflect.Slice {
			line = append(line, texts(f)...)
			continue
		}
		word = placeholder().ReplaceAllStringFunc(word, func(name string) string {
			if f := v.FieldByName(strings.Trim(name, "@{}")); !f.IsZero() {
				return name[:strings.IndexByte(name, '{')] + texts(f)[0]
			}
			return ""
		})
		if word != "" {
			line = append(line, word)
		}
	}
	for o := range Options(r) {
		if o.Flag != "" && o.Given() {
			line = append(line, o.words()...)
		}
	}
	return line
}

func (o Option) words() (words []string) {
	switch flag, v := "--"+o.Flag, reflect.Indirect(o.Value); {
	case !v.IsValid():
	case v.Kind() == reflect.Bool && v.Addr().Type().Implements(reflect.TypeFor[pflag.Value]()):
		return []string{flag, texts(v)[0]}
	case v.Kind() == reflect.Bool && v.Bool():
		return []string{flag}
	case o.Has("joined") && v.IsZero():
		return []string{"--no-" + o.Flag}
	case v.Kind() == reflect.Bool, o.Has("joined"):
		return []string{fmt.Sprint(flag, "=", v)}
	case o.Has("size", "rate"):
		return []string{flag, sizeWord(v.Uint())}
	case o.Has("seconds", "ms") && v.CanInt():
		return []string{flag + "=" + units.Span(time.Duration(v.Int())*o.unit())}
	case o.Has("seconds", "ms"):
		return []string{flag, units.Span(time.Duration(v.Uint()) * o.unit())}
	case v.Kind() == reflect.Slice && v.Len() == 0 && (o.Has("list") || o.Type.Kind() == reflect.Pointer):
		return []string{flag, ""}
	default:
		for _, text := range texts(v) {
			if o.Has("list") && strings.ContainsAny(text, `,"`) && v.Kind() == reflect.Slice { // the flag reads CSV
				text = `"` + strings.ReplaceAll(text, `"`, `""`) + `"`
			}
			words = append(words, flag, text)
		}
	}
	return words
}

// texts returns the text of a value, or those of its elements.
func texts(v reflect.Value) (out []string) {
	if repeated, is := v.Addr().Interface().(interface{ GetSlice() []string }); is {
		return repeated.GetSlice()
	}
	if custom, is := v.Addr().Interface().(pflag.Value); is {
		return []string{custom.String()}
	}
	switch v.Kind() {
	case reflect.Slice:
		for i := range v.Len() {
			out = append(out, texts(v.Index(i))...)
		}
	case reflect.Map:
		for key, value := range v.Seq2() {
			out = append(out, fmt.Sprint(key, "=", value))
		}
		slices.Sort(out)
	default:
		return []string{fmt.Sprint(v)}
	}
	return out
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
