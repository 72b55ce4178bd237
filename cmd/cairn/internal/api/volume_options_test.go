package api_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
)

func TestVolumeOptionsTakeEffect(t *testing.T) {
	c := up(t, false)
	b := c.browser(t, c.token(t, "boss", "admin"))
	b.want(200, "POST", "/volumes", json.RawMessage(`{"name": "base", "sizeBytes": 67108864, "iopsMax": 500, "burstMs": 2000}`), nil)
	grow := json.RawMessage(`{"sizeBytes": 1048576, "relative": true}`)
	var line api.Line
	if b.want(200, "POST", "/volumes/base/resize?only=command", grow, &line); line.Command != "cairn volume resize base --size +1M" {
		t.Error(line.Command)
	}
	b.want(200, "POST", "/volumes/base/resize", grow, nil)
	if v, err := c.admin.Meta.Volume(t.Context(), "base"); err != nil || v.SizeBytes != 65<<20 || v.Qos.GetIopsMax() != 500 || v.Qos.GetBurstMs() != 2000 {
		t.Errorf("%v, %v", v, err)
	}
	b.want(200, "POST", "/snapshots", json.RawMessage(`{"volumes": ["base"], "name": "s"}`), nil)
	b.want(200, "POST", "/volumes/base/snapshots/s/clone", json.RawMessage(`{"name": "db", "tenant": "acme"}`), nil)
	if v, err := c.admin.Meta.Volume(t.Context(), "db"); err != nil || v.Tenant != "acme" {
		t.Errorf("%v, %v", v, err)
	}
	var failure json.RawMessage
	if b.want(400, "POST", "/volumes/db/attach", json.RawMessage(`{"handOver": true}`), &failure); !strings.Contains(string(failure), "handOver needs host") {
		t.Errorf("%s", failure)
	}
	b.want(400, "DELETE", "/volumes/db?keep=soon", nil, nil)
	b.want(200, "DELETE", "/volumes/db?keep=", nil, nil)
	b.want(200, "POST", "/volumes/db/undelete", nil, nil)
	b.want(200, "DELETE", "/volumes/db?now=true", nil, nil)
	b.want(404, "POST", "/volumes/db/undelete", nil, nil)
}
