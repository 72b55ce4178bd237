package api_test

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
)

func loggedInWithVolume(t *testing.T) (*browser, health.Volume) {
	c := up(t, false)
	b := c.browser(t, "")
	b.want(200, "POST", "/login", api.Login{Token: c.login}, nil)
	var made []health.Volume
	b.want(200, "POST", "/volumes", volumeops.CreateVolume{Name: "db", SizeBytes: 64 << 20}, &made)
	return b, made[0]
}

func TestMisspeltDryRunIsRefused(t *testing.T) {
	b, _ := loggedInWithVolume(t)
	for _, query := range []string{"only=Command", "only=", "only", "Only=command", "dry-run=1", "only=&only=command",
		"keep=1h;only=command", "only=command%zz", "force=perhaps", "keep=long"} {
		b.want(400, "DELETE", "/volumes/db?"+query, nil, nil)
	}
	b.want(400, "POST", "/volumes/db/rename?dryRun=true", json.RawMessage(`{"name": "other"}`), nil)
	b.want(400, "POST", "/hosts/host-1/maintenance", json.RawMessage(`{"for": "long"}`), nil)
	b.want(400, "POST", "/logout?only=command", nil, nil)
	b.want(200, "DELETE", "/volumes/db?only=command&keep=1h", nil, nil)
	b.want(200, "GET", "/volumes/db?nocache=1", nil, nil)
	b.want(200, "DELETE", "/volumes/db?keep=1h&force=true", nil, nil)
}

func TestDeletedVolumeIDDoesNotResolveToSuccessor(t *testing.T) {
	b, old := loggedInWithVolume(t)
	path := fmt.Sprintf("/volumes/id:%d", old.ID)
	b.want(200, "POST", path+"/attach", nil, nil)
	b.want(200, "POST", path+"/detach", nil, nil)
	b.want(200, "DELETE", path, nil, nil)
	b.want(200, "POST", "/volumes", volumeops.CreateVolume{Name: "db", SizeBytes: 64 << 20}, nil)
	b.want(404, "POST", path+"/resize", json.RawMessage(`{"sizeBytes": 4096}`), nil)
	b.want(404, "POST", path+"/attach", nil, nil)
}
