// This file finds the objects that S3 has archived, and that cannot be read without a restore request.

package backup

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/minio/minio-go/v7"
)

var errArchived = errors.New("is archived")

// archiveProbes limits the objects of Intelligent-Tiering that one check reads. Listings do not show their tier.
const archiveProbes = 32

// archiveCheck looks at the objects that are listed with its context.
type archiveCheck struct {
	wanted   func(name string) bool
	archived bool
	tiered   map[string]*S3
}

type archiveKey struct{}

func newArchiveCheck(ctx context.Context, wanted func(name string) bool) (context.Context, *archiveCheck) {
	c := &archiveCheck{wanted: wanted, tiered: map[string]*S3{}}
	return context.WithValue(ctx, archiveKey{}, c), c
}

func (s *S3) noteArchived(ctx context.Context, o minio.ObjectInfo) {
	c, _ := ctx.Value(archiveKey{}).(*archiveCheck)
	switch {
	case c == nil || !c.wanted(o.Key):
	case o.StorageClass == "GLACIER" || o.StorageClass == "DEEP_ARCHIVE":
		c.archived = true
	case o.StorageClass == "INTELLIGENT_TIERING":
		c.tiered[o.Key] = s
	}
}

// found reports whether one of the objects is archived. Its sample is random, because a read keeps an object
// out of the archive. Other failures of such a read say nothing about that.
func (c *archiveCheck) found(ctx context.Context, step func()) bool {
	names := slices.Collect(maps.Keys(c.tiered))
	for _, i := range rand.Perm(len(names))[:min(len(names), archiveProbes)] {
		if !c.archived {
			_, err := c.tiered[names[i]].getRange(ctx, names[i], "", 0, make([]byte, 1))
			c.archived = errors.Is(err, errArchived)
			step()
		}
	}
	return c.archived
}
