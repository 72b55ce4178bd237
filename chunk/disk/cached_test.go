package disk

import "testing"

// A cached write is read as written, is gone when nobody syncs, and is there after a sync, a
// change of the rules or a close in order.
func TestCachedWrites(t *testing.T) {
	for name, keep := range map[string]func(*Faulty) error{
		"a power cut": nil,
		"a sync":      func(f *Faulty) error { return SyncAll(f) },
		"new rules":   func(f *Faulty) error { f.SetRules(nil); return nil },
		"a close":     (*Faulty).Close,
	} {
		f, m := faulty(t, "write cached")
		for i := range byte(3) {
			if err := WriteAt(f, fill(4096, 1+i), 4096); err != nil { // the last one counts
				t.Fatal(err)
			}
		}
		if content(t, m, 4096, 1)[0] != 0 {
			t.Fatalf("%s: it is not cached", name)
		}
		if keep == nil {
			continue
		}
		if err := keep(f); err != nil || content(t, m, 4096, 1)[0] != 3 {
			t.Errorf("%s: %v, and the disk has %d", name, err, content(t, m, 4096, 1)[0])
		}
	}
	f, m := faulty(t, "write #1 cached")
	if err := WriteAt(f, fill(8192, 1), 0); err != nil {
		t.Fatal(err)
	}
	if got := content(t, f, 4096, 4096); got[0] != 1 || got[4095] != 1 {
		t.Error("a read does not see what is cached")
	}
	if got := content(t, f, 4096, 8192); got[4095] != 1 || got[4096] != 0 {
		t.Error("a read over the end of a cached write is wrong")
	}
	if content(t, m, 4096, 1)[0] != 0 {
		t.Error("a read has made a cached write durable")
	}
	if err := WriteAt(f, fill(4096, 2), 4096); err != nil {
		t.Fatal(err)
	}
	if got := content(t, m, 0, 8192); got[0] != 1 || got[4096] != 2 {
		t.Error("a later write was overtaken by a cached one")
	}
}
