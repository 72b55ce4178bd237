package clusterops

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestUpgradeLocksOutNoNBDClient(t *testing.T) {
	with := func(kind string) *upgrader {
		host := health.Host{Name: "host-1", Answers: true, Retries: []*pb.Retry{{Kind: kind}}}
		return &upgrader{cluster: &health.Cluster{Hosts: []health.Host{host}}, Rollback: true}
	}
	if err := with(health.NBDUnlisted).checkMayFinish("", false); err == nil || !strings.Contains(err.Error(), `name = "*"`) {
		t.Errorf("finishing with unlisted clients: %v", err)
	}
	if err := with(health.NBDAnybody).checkMayFinish("", false); err != nil {
		t.Errorf("finishing with any client listed: %v", err)
	}
	if err := with(health.NBDAnybody).checkPlan(t.Context()); err == nil || !strings.Contains(err.Error(), "remove that") {
		t.Errorf("the rollback with any client listed: %v", err)
	}
}
