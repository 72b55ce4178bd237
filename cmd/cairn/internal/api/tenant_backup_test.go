package api_test

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
)

// checkTenantBackups is a part of TestTenantIsolation. bob is a user of the tenant acme, which has the
// volume acme.v but not the volume secret.
func checkTenantBackups(t *testing.T, boss, bob *browser) {
	type object = map[string]any
	for name, tenant := range map[string]string{"own": "acme", "other": ""} {
		boss.want(200, "POST", "/repositories", object{"name": name, "url": t.TempDir(), "hosts": []string{"all"}, "tenant": tenant, "unencrypted": true}, nil)
	}
	boss.want(200, "POST", "/repositories/other/backups", object{"volumes": []string{"secret"}}, nil)

	bob.want(200, "POST", "/repositories/own/backups", object{"volumes": []string{"acme.v"}}, nil)
	bob.want(200, "POST", "/repositories/own/restore", object{"backup": "acme.v", "name": "acme.back"}, nil)
	var backups []backupops.Backup
	if bob.want(200, "GET", "/repositories/own/backups", nil, &backups); len(backups) != 1 {
		t.Errorf("the tenant sees the backups %+v", backups)
	}
	bob.want(404, "POST", "/repositories/own/backups", object{"volumes": []string{"secret"}}, nil)
	bob.want(404, "POST", "/repositories/other/backups", object{"volumes": []string{"acme.v"}}, nil)
	bob.want(404, "GET", "/repositories/other/backups", nil, nil)
	bob.want(404, "POST", "/repositories/other/restore", object{"backup": "secret", "name": "acme.secret"}, nil)
}
