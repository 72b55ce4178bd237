// This file has the cluster's setting for compression, and tells which volumes it applies to.

package state

import "github.com/cairnstore/cairn/proto/pb"

// CompressionFormat is the first state version at which stores may compress.
const CompressionFormat = 9

var compressionKey = key(tMeta, "compression")

// Compresses reports whether the cluster's stores compress their older blocks.
func Compresses(kv KV) bool { return kv.Get(compressionKey) != nil }

// Compressible reports whether a volume's blocks may be compressed. An overwrite of a thick volume must
// never need space, and ciphertext does not compress.
func Compressible(v *pb.Volume) bool { return !v.Uncompressed && !v.Thick && v.WrappedBy == "" }

func (a *apply) setCompression(op *pb.SetCompression) (*pb.Result, error) {
	if op.On {
		a.kv.Set(compressionKey, put64(1))
	} else {
		a.kv.Delete(compressionKey)
	}
	a.event("compression turned %s", OnOff(op.On))
	return &pb.Result{}, nil
}

// compressByDefault turns compression on in a new cluster; see setNewClusterDefaults.
func (a *apply) compressByDefault() {
	if FormatOf(a.kv) == 1 {
		a.kv.Set(compressionKey, put64(1))
	}
}

// OnOff returns the word for a setting's value.
func OnOff(on bool) string {
	if on {
		return "on"
	}
	return "off"
}
