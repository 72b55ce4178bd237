package kernel

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"github.com/vishvananda/netns"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

func TestDeprecatedNamespace(t *testing.T) {
	testenv.Root(t)
	name := fmt.Sprintf("cairn-test-%d", os.Getpid())
	if _, err := New(Config{Namespace: name}); status.Of(err) != status.NotFound {
		t.Fatalf("a missing namespace: %v", err)
	}
	var ns namespace
	in, err := linux.NewThread(func() (err error) { ns.fd, err = netns.NewNamed(name); return err })
	check(t, err)
	in.Close()
	defer func() { check(t, errors.Join(ns.close(), netns.DeleteNamed(name))) }()
	if _, err := New(Config{Namespace: name, NamespaceFD: int(ns.fd)}); status.Of(err) != status.Invalid {
		t.Fatalf("a name and a descriptor: %v", err)
	}
	r, err := New(Config{Namespace: name})
	check(t, err)
	defer func() { check(t, r.Close()) }()
	if !r.handle.ns.fd.Equal(ns.fd) {
		t.Fatalf("the reconciler is in %v, want %v", r.handle.ns.fd, ns.fd)
	}
}
