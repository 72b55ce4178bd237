package config

import (
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/audit"
)

func TestAuditSettings(t *testing.T) {
	got, err := (&Audit{"365d", "8G", "journal"}).settings()
	if want := (audit.Settings{Retention: 365 * 24 * time.Hour, MaxBytes: 8 << 30, Forward: "journal"}); got != want || err != nil {
		t.Errorf("%+v, %v", got, err)
	}
	for key, bad := range map[string]Audit{"audit_retention": {AuditRetention: "0s"}, "audit_max_size": {AuditMaxSize: "1M"}, "audit_forward": {AuditForward: "logs"}} {
		for _, err := range []error{(&MetaNode{ID: "m", Dir: "d", Cluster: "c", Audit: bad}).check(), (&Host{Audit: bad}).Check()} {
			if err == nil || !strings.Contains(err.Error(), key) {
				t.Errorf("%+v: %v", bad, err)
			}
		}
	}
}
