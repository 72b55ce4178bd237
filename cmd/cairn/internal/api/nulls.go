// This file turns the nil slices and maps of a result into empty ones, as the OpenAPI document promises.

package api

import (
	"reflect"
	"strings"
)

// withoutNulls returns v with empty slices and maps in place of the nil ones that JSON would show as null.
// It may change what v points to.
func withoutNulls(v any) any {
	if v == nil {
		return nil
	}
	addressable := reflect.New(reflect.TypeOf(v)).Elem()
	addressable.Set(reflect.ValueOf(v))
	fillNulls(addressable)
	return addressable.Interface()
}

func fillNulls(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() {
			fillNulls(v.Elem())
		}
	case reflect.Map:
		if v.IsNil() {
			v.Set(reflect.MakeMap(v.Type()))
		}
	case reflect.Slice:
		if v.IsNil() {
			v.Set(reflect.MakeSlice(v.Type(), 0, 0))
		}
		if k := v.Type().Elem().Kind(); k == reflect.Struct || k == reflect.Pointer {
			for i := range v.Len() {
				fillNulls(v.Index(i))
			}
		}
	case reflect.Struct:
		for i := range v.NumField() {
			field := v.Field(i)
			if k := field.Kind(); k != reflect.Pointer && k != reflect.Map && k != reflect.Slice && k != reflect.Struct || !field.CanSet() {
				continue
			}
			if tag := v.Type().Field(i).Tag.Get("json"); tag != "-" && !(strings.Contains(tag, ",omit") && field.IsZero()) {
				fillNulls(field)
			}
		}
	}
}
