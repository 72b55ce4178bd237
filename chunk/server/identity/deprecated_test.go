package identity

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
)

func TestDeprecatedRecordDetectsOlderCopy(t *testing.T) {
	seen := func(life uint32, recovered uint64, boot string) Seen {
		//lint:ignore SA1019 this package's callers know only the former name
		return Seen{Store: ids.StoreID{1}, Boot: boot, Position: store.Position{Life: life, Recovered: recovered, Durable: 90, Written: 100}}
	}
	path := filepath.Join(t.TempDir(), "seen")
	r, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(r.Save(seen(5, 0, "a"), true), r.Close()); err != nil {
		t.Fatal(err)
	}
	r, err = Open(path)
	if err != nil {
		t.Fatal(err)
	}
	for now, older := range map[Seen]bool{seen(6, 100, "a"): false, seen(5, 100, "a"): true, seen(6, 95, "a"): true, seen(6, 95, "b"): false, seen(6, 89, "b"): true} {
		if why := r.Judge(now, false); (why != "") != older || r.Judge(now, true) != "" {
			t.Fatalf("%+v: got %q", now, why)
		}
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
}
