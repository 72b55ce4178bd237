package api_test

import (
	"encoding/json"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
)

// The server acts with the caller's role, and not with that of the metadata node in which it runs.
func TestOnlyAdministratorsDeleteAtOnce(t *testing.T) {
	c := up(t, false)
	boss, job := c.browser(t, c.token(t, "boss", "admin")), c.browser(t, c.token(t, "job", "operator"))
	job.want(200, "POST", "/volumes", volumeops.CreateVolume{Name: "base", SizeBytes: 64 << 20}, nil)
	job.want(200, "POST", "/snapshots", json.RawMessage(`{"volumes": ["base"], "name": "s"}`), nil)
	job.want(200, "POST", "/volumes/base/snapshots/s/clone", json.RawMessage(`{"name": "db"}`), nil)
	job.want(200, "DELETE", "/volumes/db?keep=0s", nil, nil)
	job.want(404, "GET", "/volumes/db", nil, nil)
	job.want(200, "POST", "/volumes/db/undelete", nil, nil)
	boss.want(200, "DELETE", "/volumes/db?keep=0s", nil, nil)
	boss.want(404, "POST", "/volumes/db/undelete", nil, nil)
}
