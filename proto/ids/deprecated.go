package ids

import (
	"encoding/hex"
	"fmt"
)

// ParseStoreID parses the result of StoreID.String.
//
// Deprecated: Use [hex.DecodeString] and [StoreIDFromBytes].
func ParseStoreID(s string) (StoreID, error) {
	var id StoreID
	if len(s) != 2*len(id) {
		return id, fmt.Errorf("store id %q: want %d hexadecimal digits", s, 2*len(id))
	}
	if _, err := hex.Decode(id[:], []byte(s)); err != nil {
		return id, fmt.Errorf("store id %q: %w", s, err)
	}
	return id, nil
}
