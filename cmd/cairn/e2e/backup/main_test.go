// Package backup_test tests backups, repositories and protection policies on real clusters.
package backup_test

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m, "--hosts", "1", "--meta-nodes", "1") }
