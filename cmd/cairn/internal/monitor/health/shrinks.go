package health

import (
	"fmt"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// shrinksShown is the most pending shrinks that get a finding of their own.
const shrinksShown = 5

// shrinkHealth lists the shrinks that can still be undone, so that a mistaken one is noticed in time.
func shrinkHealth(w *Cluster) (out []Finding) {
	var others []string
	for _, v := range w.Volumes {
		switch {
		case v.Shrunk == 0:
		case len(out) == shrinksShown:
			others = append(others, v.Name)
		default:
			out = append(out, Finding{Severity: Info, Object: "volumes/" + v.Name,
				What:  fmt.Sprintf("volume %s was shrunk from %s to %s", v.Name, ids.FormatSize(v.Shrunk), ids.FormatSize(v.SizeBytes)),
				Means: "the shrink becomes permanent at " + v.UndoTill,
				Next:  fmt.Sprintf("if it was a mistake, `cairn volume undo-shrink %s` restores the size and the data", v.Name)})
		}
	}
	if len(others) > 0 {
		out = append(out, Finding{Severity: Info, What: "more volumes were shrunk: " + units.Some(others), Next: "`cairn volume show VOLUME` says until when that can be undone"})
	}
	return out
}
