// Package kube tests the CSI driver, its image and its chart in a real Kubernetes cluster.
//
// The control plane and most of a cairn cluster run as processes in a cell (package cell). The two
// nodes run User-mode Linux with kubelet and containerd, and the first is also a cairn host. The
// test uses them only through kubectl, helm, cairn and a shell on each node.
package kube

import (
	"context"
	"fmt"
	"os"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/cell"
)

// TestMain runs the long tests in a cell, which takes every process with it when it ends.
func TestMain(m *testing.M) {
	if os.Getenv("CAIRN_TEST_LONG") != "" && os.Getenv(keptEnv) == "" && os.Geteuid() == 0 {
		in, code, err := cell.Enter(context.Background())
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		if !in {
			os.Exit(code)
		}
	}
	os.Exit(m.Run())
}
