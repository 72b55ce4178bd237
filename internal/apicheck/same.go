package apicheck

import (
	"go/types"
	"reflect"
	"strings"
)

// same is like types.Identical, with each of the old version's types replaced by its successor.
func (c *comparison) same(old, now types.Type) bool {
	old, now = types.Unalias(old), types.Unalias(now)
	if o, ok := old.(*types.Named); ok {
		return c.sameNamed(o, now)
	}
	if reflect.TypeOf(old) != reflect.TypeOf(now) {
		return false
	}
	switch o := old.(type) {
	case *types.Pointer:
		return c.same(o.Elem(), now.(*types.Pointer).Elem())
	case *types.Slice:
		return c.same(o.Elem(), now.(*types.Slice).Elem())
	case *types.Array:
		n := now.(*types.Array)
		return o.Len() == n.Len() && c.same(o.Elem(), n.Elem())
	case *types.Map:
		n := now.(*types.Map)
		return c.same(o.Key(), n.Key()) && c.same(o.Elem(), n.Elem())
	case *types.Chan:
		n := now.(*types.Chan)
		return o.Dir() == n.Dir() && c.same(o.Elem(), n.Elem())
	case *types.Signature:
		n := now.(*types.Signature)
		return o.Variadic() == n.Variadic() && c.sameConstraints(o.TypeParams(), n.TypeParams()) &&
			c.same(o.Params(), n.Params()) && c.same(o.Results(), n.Results())
	case *types.Tuple:
		n := now.(*types.Tuple)
		return pairwise(o.Len(), n.Len(), func(i int) bool { return c.same(o.At(i).Type(), n.At(i).Type()) })
	case *types.Struct:
		n := now.(*types.Struct)
		return pairwise(o.NumFields(), n.NumFields(), func(i int) bool {
			return c.sameMember(o.Field(i), n.Field(i)) && o.Tag(i) == n.Tag(i) && o.Field(i).Embedded() == n.Field(i).Embedded()
		})
	case *types.Interface:
		n := now.(*types.Interface)
		return c.sameTypeSet(o, n) && pairwise(o.NumMethods(), n.NumMethods(), func(i int) bool { return c.sameMember(o.Method(i), n.Method(i)) })
	case *types.Union:
		n := now.(*types.Union)
		return pairwise(o.Len(), n.Len(), func(i int) bool {
			return o.Term(i).Tilde() == n.Term(i).Tilde() && c.same(o.Term(i).Type(), n.Term(i).Type())
		})
	case *types.TypeParam:
		return o.Index() == now.(*types.TypeParam).Index()
	}
	return types.Identical(old, now)
}

func (c *comparison) sameNamed(old *types.Named, now types.Type) bool {
	if args := old.TypeArgs(); args != nil {
		n, ok := now.(*types.Named)
		return ok && c.sameNamed(old.Origin(), n.Origin()) &&
			pairwise(args.Len(), n.TypeArgs().Len(), func(i int) bool { return c.same(args.At(i), n.TypeArgs().At(i)) })
	}
	if p := old.Obj().Pkg(); p == nil || !strings.HasPrefix(p.Path()+"/", c.module+"/") {
		return types.Identical(old, now)
	}
	if c.successor[old.Obj()] == nil {
		c.successor[old.Obj()] = now
		c.definition(old, now)
	}
	return types.Identical(c.successor[old.Obj()], now)
}

func (c *comparison) sameMember(old, now types.Object) bool {
	return old.Name() == now.Name() && c.same(old.Type(), now.Type())
}

func (c *comparison) sameConstraints(old, now *types.TypeParamList) bool {
	return pairwise(old.Len(), now.Len(), func(i int) bool { return c.same(old.At(i).Constraint(), now.At(i).Constraint()) })
}

// sameTypeSet compares the part of two interfaces that only a constraint can have.
func (c *comparison) sameTypeSet(old, now *types.Interface) bool {
	return old.IsMethodSet() && now.IsMethodSet() ||
		pairwise(old.NumEmbeddeds(), now.NumEmbeddeds(), func(i int) bool { return c.same(old.EmbeddedType(i), now.EmbeddedType(i)) })
}

// pairwise reports whether two lists have the same length, and match at every index.
func pairwise(oldLen, nowLen int, match func(i int) bool) bool {
	for i := range min(oldLen, nowLen) {
		if !match(i) {
			return false
		}
	}
	return oldLen == nowLen
}
