// This file turns options into flags.

package request

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// NewFlag sets the option to its default, and returns a flag that changes it. It panics if the tags are wrong.
func (o Option) NewFlag() *pflag.Flag {
	target := o.Value
	if o.Type.Kind() == reflect.Pointer {
		target = reflect.New(o.Type.Elem()).Elem()
	}
	set := pflag.NewFlagSet("", pflag.ContinueOnError)
	convert := o.define(set, target)
	f := set.Lookup(o.Flag)
	if convert != nil {
		f.Value = After(f.Value, convert)
	}
	if o.Type.Kind() == reflect.Pointer {
		f.Value = After(f.Value, func(text string) error {
			if text != "" || !o.Has("size", "rate") || o.Has("clears") {
				o.Value.Set(target.Addr())
			}
			return nil
		})
	}
	if o.Has("nonempty") {
		f.Value = After(f.Value, func(text string) error {
			if text == "" {
				return errors.New("use one of " + strings.ReplaceAll(o.Tag.Get("enum"), ",", ", "))
			}
			return nil
		})
	}
	if text := o.Tag.Get("default"); text != "" {
		if err := f.Value.Set(text); err != nil {
			panic(err)
		}
		f.DefValue = f.Value.String()
	}
	if text, has := o.Tag.Lookup("shown"); has {
		f.DefValue = text
	}
	if f.Usage, f.Shorthand = o.Tag.Get("doc"), o.Tag.Get("short"); f.Value.Type() == "stringArray" {
		f.Usage += "; may be repeated"
	}
	if o.Has("joined") {
		f.NoOptDefVal = vault.Default
		f.Value = After(f.Value, func(text string) error {
			if text == "" { // as from an unset shell variable
				return errors.New("name a key, or leave out the equals sign for the default key")
			}
			return nil
		})
	}
	return f
}

// byDefault returns the value that the option has if it is not given.
func (o Option) byDefault() reflect.Value {
	if o.Value = reflect.New(o.Type).Elem(); o.Tag.Get("default") != "" {
		o.NewFlag()
	}
	return o.Value
}

// define adds the flag to set. Unless the flag writes to v itself, it returns a function that does.
func (o Option) define(set *pflag.FlagSet, v reflect.Value) func(text string) error {
	switch p := v.Addr().Interface(); {
	case o.Has("size"):
		units.SizeVar(set, p.(*uint64), o.Flag, "", "")
	case o.Has("rate"):
		units.RateVar(set, p.(*uint64), o.Flag, "", "")
	case o.Has("seconds", "ms"):
		var d time.Duration
		if v.CanInt() {
			units.SignedVar(set, &d, o.Flag, "")
		} else {
			units.SpanVar(set, &d, o.Flag, 0, "")
		}
		return func(string) error { setDuration(v, d, o.unit()); return nil }
	case o.Has("list") && v.Kind() == reflect.Map:
		pairs := set.StringToString(o.Flag, nil, "")
		return func(string) (err error) {
			for name, value := range *pairs {
				err = cmp.Or(err, setPair(v, name, value))
			}
			return err
		}
	case o.Has("list"):
		set.StringSliceVar(p.(*[]string), o.Flag, nil, "")
	case definePlain(set, o.Flag, p):
	case v.Kind() == reflect.Slice:
		set.StringArray(o.Flag, nil, "")
		return func(text string) error {
			v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
			return Parse(v.Index(v.Len()-1), text)
		}
	case v.Kind() == reflect.Map:
		set.StringArray(o.Flag, nil, "")
		return func(text string) error { // the value may contain commas, quotes and line breaks
			name, value, ok := strings.Cut(text, "=")
			if !ok || name == "" || strings.ContainsFunc(name, unicode.IsControl) {
				return errors.New("write name=value")
			}
			return setPair(v, name, value)
		}
	default:
		panic(fmt.Sprintf("--%s cannot be a %v", o.Flag, o.Type))
	}
	return nil
}

func definePlain(set *pflag.FlagSet, name string, p any) bool {
	switch p := p.(type) {
	case pflag.Value:
		set.Var(p, name, "")
	case *Span:
		units.SpanVar(set, (*time.Duration)(p), name, 0, "")
	case *bool:
		set.BoolVar(p, name, false, "")
	case *string:
		set.StringVar(p, name, "", "")
	case *int:
		set.IntVar(p, name, 0, "")
	case *int32:
		set.Int32Var(p, name, 0, "")
	case *uint32:
		set.Uint32Var(p, name, 0, "")
	case *uint64:
		set.Uint64Var(p, name, 0, "")
	case *float64:
		set.Float64Var(p, name, 0, "")
	default:
		return false
	}
	return true
}

func (o Option) unit() time.Duration {
	if o.Has("ms") {
		return time.Millisecond
	}
	return time.Second
}

// setDuration rounds away from zero, which often means the default. It saturates, so that an excessive value is
// still refused as too large.
func setDuration(v reflect.Value, d, unit time.Duration) {
	n := int64(d/unit + max(-1, min(d%unit, 1)))
	if spare := 64 - v.Type().Bits(); v.CanInt() {
		v.SetInt(max(math.MinInt64>>spare, min(n, math.MaxInt64>>spare)))
	} else {
		v.SetUint(min(uint64(n), math.MaxUint64>>spare))
	}
}

func setPair(m reflect.Value, name, text string) error {
	if m.IsNil() {
		m.Set(reflect.MakeMap(m.Type()))
	}
	key, value := reflect.New(m.Type().Key()).Elem(), reflect.New(m.Type().Elem()).Elem()
	err := cmp.Or(Parse(key, name), Parse(value, text))
	m.SetMapIndex(key, value)
	return err
}

// Parse sets v from the text of a URL's parameter, or of one element of a flag.
func Parse(v reflect.Value, text string) (err error) {
	switch p := v.Addr().Interface().(type) {
	case pflag.Value:
		return p.Set(text)
	case *Span:
		return p.UnmarshalText([]byte(text))
	case *string:
		*p = text
	case *[]string:
		*p = strings.Split(text, ",")
	case *bool:
		*p, err = strconv.ParseBool(text)
	case *int:
		*p, err = strconv.Atoi(text)
	case *float64:
		*p, err = strconv.ParseFloat(strings.TrimSpace(text), 64)
	case *uint32, *uint64:
		n, err := strconv.ParseUint(text, 10, v.Type().Bits())
		v.SetUint(n)
		return err
	default:
		return fmt.Errorf("a %v cannot be given as text", v.Type())
	}
	return err
}

// After returns a flag value that calls then with each text that v has accepted.
func After(v pflag.Value, then func(text string) error) pflag.Value { return after{v, then} }

type after struct {
	pflag.Value
	then func(text string) error
}

func (a after) Set(text string) error {
	if err := a.Value.Set(text); err != nil {
		return err
	}
	return a.then(text)
}
