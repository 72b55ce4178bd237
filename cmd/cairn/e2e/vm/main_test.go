// Package vm_test tests virtual machines on real clusters.
package vm_test

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m, "--hosts", "1", "--meta-nodes", "1") }
