// This file lets a request say how its operation repeats.

package request

import (
	"reflect"
	"strings"
)

// A request that changes something embeds one of these types. Its tags give the other fields of [Repeats]:
// `kind:"volume"`, `unless:"FLAG FLAG"`, `only:"FLAG"`, `part:"true"` and `tells:"true"`. If an embedded request has
// one too, the outermost counts.
type (
	// Acts marks an operation that has an effect each time, or whose effect cannot be observed. It always
	// reports a change. Use it if you are unsure: a wrong "changed": false is the worse error.
	Acts struct{}
	// Sets marks an operation whose every change shows in one object. It needs a kind.
	Sets struct{}
	// Creates adds --if-not-exists and ifNotExists. The service compares the existing object; see admin.Repeat.
	Creates struct{}
	// Removes adds --if-exists and ifExists. Without a kind, the service looks for the object.
	Removes struct{}
)

// Repeats says what a second run of an operation does. The zero value stands for [Acts].
type Repeats struct {
	Creates, Removes bool
	// Kind is the kind of admin.Object that the operation removes, or that shows everything that it changes.
	// On the command line, each argument of a removal names one; otherwise the first does.
	Kind string
	// Part means that two arguments, or two parameters of the path, name the object as PARENT/PART.
	Part bool
	// Unless lists the flags with which the command does something else, which always counts as a change.
	Unless []string
	// Only names the flag without which the command only reads.
	Only string
	// Tells makes the command say so if it has changed nothing, in place of its confirmation.
	Tells bool
}

// RepeatsOf returns how the operation of the request type t repeats, and whether t says so.
func RepeatsOf(t reflect.Type) (how Repeats, declared bool) {
	var marker reflect.StructField
	for _, f := range reflect.VisibleFields(t) {
		switch f.Type {
		case reflect.TypeFor[Acts](), reflect.TypeFor[Sets](), reflect.TypeFor[Creates](), reflect.TypeFor[Removes]():
			if !declared || len(f.Index) < len(marker.Index) {
				marker, declared = f, true
			}
		}
	}
	return Repeats{
		Creates: marker.Type == reflect.TypeFor[Creates](),
		Removes: marker.Type == reflect.TypeFor[Removes](),
		Kind:    marker.Tag.Get("kind"),
		Part:    marker.Tag.Get("part") == "true",
		Unless:  strings.Fields(marker.Tag.Get("unless")),
		Only:    marker.Tag.Get("only"),
		Tells:   marker.Tag.Get("tells") == "true",
	}, declared
}
