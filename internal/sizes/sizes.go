// Package sizes parses human-readable byte sizes, so that flags, configuration and scenarios share
// one syntax. Callers decide which sizes are valid.
package sizes

import (
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
)

// Parse parses a size such as 512M, 1.5G or 1T (binary units), or a plain number of bytes, and
// reports whether it had a unit. A fractional part is rounded up to a whole block.
func Parse(s string) (n uint64, unit, ok bool) {
	num, shift := strings.ToUpper(strings.TrimSpace(s)), 0
	num = strings.TrimSuffix(strings.TrimSuffix(num, "B"), "I")
	for i, suffix := range []string{"K", "M", "G", "T", "P"} {
		if n, ok := strings.CutSuffix(num, suffix); ok {
			num, shift = strings.TrimSpace(n), 10*(i+1)
			break
		}
	}
	whole, part, dot := strings.Cut(num, ".")
	n, err := strconv.ParseUint(whole, 10, 64)
	more := 0.0
	if dot && err == nil {
		more, err = strconv.ParseFloat("0."+part, 64)
	}
	if err != nil || dot && shift == 0 || n > 1<<62>>shift || strings.ContainsAny(part, "EX_") {
		return 0, false, false
	}
	return n<<shift + (uint64(more*float64(uint64(1)<<shift))+ids.BlockSize-1)/ids.BlockSize*ids.BlockSize, shift > 0, true
}
