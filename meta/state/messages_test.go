package state

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestEventOfAVMWithoutAHost(t *testing.T) {
	if got := describe(&pb.VM{Desired: "stopped"}); got != "stopped" {
		t.Error(got)
	}
}

func TestPoolErrorsUseTheSingular(t *testing.T) {
	for _, err := range []error{pool{hosts: 1}.checkFits(1, 1), pool{}.tooFewDomains(1, "host")} {
		if text := err.Error(); strings.Contains(text, "1 hosts") || strings.Contains(text, "1 replicas") {
			t.Error(text)
		}
	}
}
