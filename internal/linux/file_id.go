package linux

import (
	"crypto/sha256"
	"fmt"

	"golang.org/x/sys/unix"
)

// FileID returns a value that is equal for two processes only if they see the same file on the same
// machine. It reveals nothing else about the file. It returns nil if the file cannot be examined.
func FileID(path string) []byte {
	var st unix.Stat_t
	boot, err := BootID()
	if err != nil || unix.Stat(path, &st) != nil {
		return nil
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %d", boot, st.Dev, st.Ino))
	return sum[:16]
}
