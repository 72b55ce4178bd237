package ids

import "testing"

func TestDeprecatedParseStoreID(t *testing.T) {
	id := NewStoreID()
	if got, err := ParseStoreID(id.String()); err != nil || got != id {
		t.Fatalf("%v became %v, %v", id, got, err)
	}
	for _, bad := range []string{id.Short(), id.String() + "00", "x" + id.String()[1:]} {
		if _, err := ParseStoreID(bad); err == nil {
			t.Fatalf("accepted %q", bad)
		}
	}
}
