package wire

import "testing"

func TestInstallHasTheLengthOfItsCompressedBlocks(t *testing.T) {
	for _, c := range []struct {
		second Entry
		data   int
		ok     bool
	}{
		{Entry{Kind: EntryData, Size: 32}, 8192, true},
		{Entry{Kind: EntryData, Size: 224}, 8192, true},
		{Entry{Kind: EntryData, Size: 32}, 4096 + 512, false},
		{Entry{Kind: EntryData, Size: 32}, 12288, false},
		{Entry{Kind: EntryData, Size: 31}, 8192, false},
		{Entry{Kind: EntryData, Size: 225}, 8192, false},
		{Entry{Kind: EntryData, Size: 32, Tag: Tag{1}}, 8192, false},
		{Entry{Kind: EntryZero, Size: 32}, 4096, false},
	} {
		b := AppendRequest(nil, &Request{Kind: Install, Entries: []Entry{{Kind: EntryData}, c.second}, Data: make([]byte, c.data)})
		h, err := ParseHeader(b)
		if err != nil {
			t.Fatal(err)
		}
		if q, err := DecodeRequest(h, b[HeaderBytes:]); (err == nil) != c.ok || c.ok && q.Entries[1] != c.second {
			t.Errorf("%+v with %d bytes: %v", c.second, c.data, err)
		}
	}
}
