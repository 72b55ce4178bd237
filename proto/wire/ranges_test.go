package wire

import "testing"

func TestOnlyZerosAndHolesDecodeAsRanges(t *testing.T) {
	for kind, valid := range map[EntryKind]bool{EntryHole: true, EntryZero: true, EntryData: false, EntryPoison: false} {
		want := Entry{Chunk: 1, Block: 3, Kind: kind, More: 65535}
		got, err := decodeEntries(appendEntries(nil, []Entry{want}, false), entryBytes)
		if (err == nil) != valid || valid && got[0] != want {
			t.Errorf("kind %d: %v, %v", kind, got, err)
		}
	}
}
