package nbd

import (
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// Door is the former name of Validator.
//
// Deprecated: Use [Validator].
type Door = Validator

// Name is a parsed export name: VOLUME or VOLUME@SNAPSHOT.
//
// Deprecated: Use ParseName of proto/ids.
type Name struct {
	Volume   string
	Snapshot string // "": the volume itself
}

// ParseName parses an export name. It does not check that the volume exists.
//
// Deprecated: Use ParseName of proto/ids.
func ParseName(s string) (Name, error) {
	volume, snapshot, at := strings.Cut(s, "@")
	switch {
	case len(s) > MaxName:
		return Name{}, status.Errorf(status.TooBig, "an export name of %d bytes is longer than %d", len(s), MaxName)
	case volume == "":
		return Name{}, status.Errorf(status.NotFound, "the export name %q names no volume: write VOLUME or VOLUME@SNAPSHOT", s)
	case at && (snapshot == "" || strings.Contains(snapshot, "@")):
		return Name{}, status.Errorf(status.NotFound, "the export name %q names no snapshot: write VOLUME@SNAPSHOT", s)
	}
	return Name{Volume: volume, Snapshot: snapshot}, nil
}

// String returns the export name.
func (n Name) String() string {
	if n.Snapshot == "" {
		return n.Volume
	}
	return n.Volume + "@" + n.Snapshot
}
