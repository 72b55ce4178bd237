package keyring

import "io"

// Pair is both ends of one direction of a connection.
func Pair(src io.Reader) (*Sealer, *Opener) {
	return &Sealer{*newHalf([]byte("secret"))}, &Opener{half: *newHalf([]byte("secret")), src: src}
}
