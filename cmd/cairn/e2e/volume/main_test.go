// Package volume_test tests volumes, snapshots, clones, images and tasks on real clusters.
package volume_test

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m, "--meta-nodes", "1", "--store-size", "1G") }
