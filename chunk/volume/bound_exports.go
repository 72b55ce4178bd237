package volume

import "github.com/cairnstore/cairn/proto/ids"

// BoundExports are Exports whose names may come to mean other data.
type BoundExports interface {
	Exports
	// OpenBound is Open for a client whose last binding was was. It returns the client's next binding, or
	// the error of ids.Binding.Check.
	OpenBound(name string, was ids.Binding) (Target, ids.Binding, error)
}

// OpenBound calls the method of that name if x has it, and otherwise Open.
func OpenBound(x Exports, name string, was ids.Binding) (Target, ids.Binding, error) {
	if bound, ok := x.(BoundExports); ok {
		return bound.OpenBound(name, was)
	}
	t, err := x.Open(name)
	return t, ids.Binding{}, err
}
