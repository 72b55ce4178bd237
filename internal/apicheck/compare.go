package apicheck

import (
	"fmt"
	"go/types"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// A Break is one incompatible change.
type Break struct {
	Package string // the path inside the module
	Name    string // "Name", "Type.Member", "Type ==" for comparability, or "*" for the package
	Change  string
}

// Compare returns the changes from old to now that break programs. Both come from one Load.
func Compare(module string, old, now API) []Break {
	c := &comparison{module: module, successor: map[*types.TypeName]types.Type{}}
	for dir, p := range old {
		for _, name := range p.Scope().Names() {
			if t, ok := p.Scope().Lookup(name).(*types.TypeName); ok && t.Exported() {
				c.successor[t] = types.Typ[types.Invalid]
				if now[dir] != nil && now[dir].Scope().Lookup(name) != nil {
					c.successor[t] = now[dir].Scope().Lookup(name).Type()
				}
			}
		}
	}
	for _, c.dir = range slices.Sorted(maps.Keys(old)) {
		if now[c.dir] == nil {
			c.report("*", "removed")
			continue
		}
		if old[c.dir].Name() != now[c.dir].Name() {
			c.report("*", "renamed to %s", now[c.dir].Name())
		}
		for _, name := range old[c.dir].Scope().Names() {
			if o := old[c.dir].Scope().Lookup(name); o.Exported() {
				c.object(name, o, now[c.dir].Scope().Lookup(name))
			}
		}
	}
	return c.breaks
}

type comparison struct {
	module string
	// successor has the current type for each old one. A type that programs cannot name may be
	// renamed, so its successor is the type that is first found in its place.
	successor map[*types.TypeName]types.Type
	dir       string // the package being compared
	breaks    []Break
}

func (c *comparison) report(name, format string, args ...any) {
	c.breaks = append(c.breaks, Break{c.dir, name, fmt.Sprintf(format, args...)})
}

// object compares a declaration, a field or a method.
func (c *comparison) object(name string, old, now types.Object) {
	if now == nil {
		c.report(name, "removed")
		return
	}
	sameKind := reflect.TypeOf(old) == reflect.TypeOf(now)
	if f, ok := old.(*types.Func); ok && f.Signature().Recv() == nil && !sameKind {
		_, sameKind = now.(*types.Var) // a variable can do all that a function can
	}
	if !sameKind || !c.same(old.Type(), now.Type()) {
		c.report(name, "changed from %s to %s", types.ObjectString(old, (*types.Package).Name), types.ObjectString(now, (*types.Package).Name))
		return
	}
	switch old := old.(type) {
	case *types.TypeName:
		if !old.IsAlias() {
			c.definition(old.Type().(*types.Named), types.Unalias(now.Type()))
		}
	case *types.Const:
		if value := now.(*types.Const).Val(); hasFixedValue(c.dir, old) && value.ExactString() != old.Val().ExactString() {
			c.report(name, "changed from %s to %s", old.Val(), value)
		}
	}
}

// definition compares what programs can do with a defined type and with its successor.
func (c *comparison) definition(old *types.Named, now types.Type) {
	name := old.Obj().Name()
	var params *types.TypeParamList
	if n, ok := now.(*types.Named); ok && n.TypeArgs() == nil {
		params = n.TypeParams()
	}
	same := c.sameConstraints(old.TypeParams(), params)
	switch o := old.Underlying().(type) {
	case *types.Struct:
		n, ok := now.Underlying().(*types.Struct)
		if same = same && ok; same {
			c.fields(name, o, n)
		}
	case *types.Interface:
		n, ok := now.Underlying().(*types.Interface)
		if same = same && ok && c.sameTypeSet(o, n); same && !sealed(o) && !isServiceClient(old) {
			for m := range n.Methods() {
				if member(o, m.Name()) == nil {
					c.report(name+"."+m.Name(), "added to an interface")
				}
			}
		}
	default:
		same = same && c.same(o, now.Underlying())
	}
	if !same {
		c.report(name, "changed its type parameters, or its definition from %s to %s", old.Underlying(), now.Underlying())
		return
	}
	if types.Comparable(old) && !types.Comparable(now) {
		c.report(name+" ==", "no longer comparable")
	}
	c.methods(name, old, now)
	if i, ok := old.Underlying().(*types.Interface); ok && sealed(i) {
		c.implementations(old, now)
	}
}

// implementations checks that the exported types of a sealed interface still implement it. They
// need unexported methods for that, which are not compared otherwise.
func (c *comparison) implementations(old *types.Named, now types.Type) {
	scope := old.Obj().Pkg().Scope()
	for _, name := range scope.Names() {
		t, ok := scope.Lookup(name).(*types.TypeName)
		successor := c.successor[t]
		if !ok || !t.Exported() || successor == nil || successor == types.Typ[types.Invalid] {
			continue
		}
		if types.AssignableTo(t.Type(), old) && !types.AssignableTo(successor, now) ||
			types.AssignableTo(types.NewPointer(t.Type()), old) && !types.AssignableTo(types.NewPointer(successor), now) {
			c.report(name, "no longer implements %s", old.Obj().Name())
		}
	}
}

func (c *comparison) methods(name string, old, now types.Type) {
	all := old
	if !types.IsInterface(old) {
		all = types.NewPointer(old)
	}
	oldOfValue, nowOfValue := types.NewMethodSet(old), types.NewMethodSet(now)
	for s := range types.NewMethodSet(all).Methods() {
		m := s.Obj()
		if !m.Exported() {
			continue
		}
		n := member(now, m.Name())
		c.object(name+"."+m.Name(), m, n)
		if n != nil && oldOfValue.Lookup(nil, m.Name()) != nil && nowOfValue.Lookup(nil, m.Name()) == nil {
			c.report(name+"."+m.Name(), "needs a pointer receiver")
		}
	}
}

func (c *comparison) fields(name string, old, now *types.Struct) {
	names := map[string]bool{}
	collectFields(old, names, map[*types.Struct]bool{})
	for _, field := range slices.Sorted(maps.Keys(names)) {
		o, oldPath, _ := types.LookupFieldOrMethod(old, true, nil, field)
		n, nowPath, _ := types.LookupFieldOrMethod(now, true, nil, field)
		switch {
		case o == nil: // unexported or ambiguous
		case len(oldPath) == 1 && len(nowPath) > 1:
			c.report(name+"."+field, "moved to an embedded struct, where a literal cannot set it")
		default:
			c.object(name+"."+field, o, n)
		}
	}
}

// collectFields adds the names of the fields of s, including promoted ones.
func collectFields(s *types.Struct, names map[string]bool, seen map[*types.Struct]bool) {
	seen[s] = true
	for f := range s.Fields() {
		names[f.Name()] = true
		t := f.Type().Underlying()
		if p, ok := t.(*types.Pointer); ok {
			t = p.Elem().Underlying()
		}
		if inner, ok := t.(*types.Struct); ok && f.Embedded() && !seen[inner] {
			collectFields(inner, names, seen)
		}
	}
}

// member returns an exported field or method, or nil.
func member(t types.Type, name string) types.Object {
	o, _, _ := types.LookupFieldOrMethod(t, true, nil, name)
	return o
}

// sealed reports whether other packages cannot implement an interface.
func sealed(i *types.Interface) bool {
	for m := range i.Methods() {
		if !m.Exported() {
			return true
		}
	}
	return false
}

// isServiceClient reports whether t is the generated client of a gRPC service, which may gain calls.
func isServiceClient(t *types.Named) bool {
	service, ok := strings.CutSuffix(t.Obj().Name(), "Client")
	return ok && t.Obj().Pkg().Scope().Lookup(service+"_ServiceDesc") != nil
}

// clientPackages are meant for other programs, which may depend on the value of any constant.
var clientPackages = []string{"proto/pb", "meta/client", "nbd/client", "chaos/fault", "chaos/check", "chaos/cluster"}

// hasFixedValue reports whether a constant must keep its value. The members of an enumeration
// must. Versions, limits and messages may change, except in the client packages.
func hasFixedValue(dir string, k *types.Const) bool {
	t, ok := types.Unalias(k.Type()).(*types.Named)
	return ok && t.Obj().Pkg() == k.Pkg() || slices.Contains(clientPackages, dir)
}
