package api_test

import (
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
)

type fields = map[string]any

// administrator returns a client that has used the link of `cairn up`.
func (c *cluster) administrator(t *testing.T) *browser {
	t.Helper()
	b := c.browser(t, "")
	b.want(http.StatusOK, "POST", "/login", api.Login{Token: c.login}, nil)
	return b
}

// read returns the result of a GET.
func read[T any](b *browser, path string) (v T) {
	b.t.Helper()
	b.want(http.StatusOK, "GET", path, nil, &v)
	return v
}

func (b *browser) post(path string, body fields) {
	b.t.Helper()
	b.want(http.StatusOK, "POST", path, body, nil)
}

func (b *browser) refused(code int, method, path string, body any, says string) {
	b.t.Helper()
	var f api.Failure
	if b.want(code, method, path, body, &f); !strings.Contains(f.Error.Text, says) {
		b.t.Errorf("%s %s: %q, want %q", method, path, f.Error.Text, says)
	}
}

func TestAdministration(t *testing.T) {
	t.Parallel()
	c := up(t, false)
	a := c.administrator(t)
	for _, part := range []struct {
		name string
		run  func(*testing.T, *cluster, *browser)
	}{{"tenants and users", tenantsAndUsers}, {"volume settings", volumeSettings}, {"VM settings", vmSettings}, {"cluster settings", clusterSettings},
		{"disks", disks}, {"uploads", uploads}, {"all lists", allLists}} {
		t.Run(part.name, func(t *testing.T) {
			b := *a
			b.t = t
			part.run(t, c, &b)
		})
	}
}

func tenantsAndUsers(t *testing.T, c *cluster, a *browser) {
	a.post("/tenants", fields{"name": "acme", "logicalQuotaBytes": 1 << 30, "vmQuota": 2})
	a.refused(http.StatusConflict, "POST", "/tenants", fields{"name": "acme"}, "already exists")
	a.refused(http.StatusBadRequest, "POST", "/tenants/acme", fields{}, "nothing to change")
	a.post("/tenants/acme", fields{"vmQuota": 0, "cpuQuota": 4})
	if acme := read[[]health.Tenant](a, "/tenants")[0]; acme.LogicalQuota != 1<<30 || acme.VMCountQuota != 0 || acme.CPUQuota != 4 {
		t.Errorf("%+v", acme)
	}

	var login, token api.Token
	a.want(http.StatusOK, "POST", "/users", fields{"name": "bob", "tenant": "acme"}, &login)
	a.want(http.StatusOK, "POST", "/api-tokens", fields{"name": "ci", "role": "operator"}, &token)
	if pending := read[[]userops.User](a, "/login-tokens"); !slices.ContainsFunc(pending, func(u userops.User) bool { return u.Name == "acme/bob" }) {
		t.Errorf("the unused tokens are %+v", pending)
	}
	bob, ci := c.browser(t, ""), c.browser(t, token.Token)
	bob.want(http.StatusOK, "POST", "/login", api.Login{Token: login.Token}, nil)
	if own := read[[]userops.User](bob, "/users"); len(own) != 1 || own[0].Name != "acme/bob" {
		t.Errorf("a tenant's user sees %+v", own)
	}
	for _, task := range read[[]api.Task](ci, "/tasks") {
		if shown := read[fields](ci, "/tasks/"+jsonText(t, task.ID)); strings.Contains(jsonText(t, shown), login.Token) {
			t.Errorf("another user sees the token in %v", shown)
		} else if task.What == "Create an API token" && !strings.Contains(jsonText(t, read[fields](a, "/tasks/"+jsonText(t, task.ID))), token.Token) {
			t.Error("the task's creator cannot read its result")
		}
	}
	a.refused(http.StatusBadRequest, "POST", "/users/ci", fields{"role": "root"}, "use one of viewer")
	a.post("/users/ci", fields{"role": "viewer"})
	if role := read[api.Me](ci, "/me").Role; role != "viewer" {
		t.Errorf("the role is %s", role)
	}
	all := read[[]userops.User](a, "/users")
	id := all[slices.IndexFunc(all, func(u userops.User) bool { return u.Name == "ci" })].ID
	bob.want(http.StatusNotFound, "DELETE", "/credentials/"+id, nil, nil)
	a.want(http.StatusOK, "DELETE", "/credentials/"+id, nil, nil)
	a.want(http.StatusOK, "DELETE", "/users/acme%2Fbob", nil, nil)
	ci.want(http.StatusUnauthorized, "GET", "/volumes", nil, nil)
	bob.want(http.StatusUnauthorized, "GET", "/volumes", nil, nil)
	a.want(http.StatusOK, "DELETE", "/tenants/acme", nil, nil)

	a.want(http.StatusBadRequest, "POST", "/volumes/any/resize", fields{}, nil)
	a.want(http.StatusBadRequest, "DELETE", "/host-tokens/the-secret", nil, nil)
	a.want(http.StatusOK, "DELETE", "/host-tokens/the-secret?only=command", nil, nil)
	a.want(http.StatusNotFound, "POST", "/host-tokens/the-secret", fields{}, nil)
	a.post("/hosts/host-1/maintenance", fields{"dryRun": true})
	a.want(http.StatusNotFound, "POST", "/vms/none", fields{"append": "quiet --dry-run"}, nil)
	if lines := read[[]api.AuditEntry](a, "/audit?search=/vms/none"); len(lines) != 1 || lines[0].Ask != "HTTP POST" {
		t.Errorf("a change looks like a dry run: %+v", lines)
	}
	if lines := read[[]api.AuditEntry](a, "/audit?reads=true&search=/host-1/maintenance"); len(lines) == 0 || lines[0].Ask != "HTTP POST (dry run)" {
		t.Errorf("a preview looks like a change: %+v", lines)
	}
	if lines := jsonText(t, read[[]api.AuditEntry](a, "/audit?reads=true&search=/host-tokens/")); strings.Contains(lines+jsonText(t, read[[]api.Task](a, "/tasks")), "the-secret") ||
		!strings.Contains(lines, "HTTP DELETE (dry run)") {
		t.Errorf("a token is disclosed, or a dry run looks like a change: %s", lines)
	}
	if lines := read[[]api.AuditEntry](a, "/audit?search=remove_tenant"); len(lines) != 1 || lines[0].Client == "" {
		t.Errorf("the audit log has %+v", lines)
	}
	if lines := read[[]api.AuditEntry](a, "/audit?search=/login-tokens"); len(lines) != 0 || len(read[[]api.AuditEntry](a, "/audit?reads=true&search=/login-tokens")) == 0 {
		t.Errorf("without reads, the audit log has %+v", lines)
	}
}

func volumeSettings(t *testing.T, _ *cluster, a *browser) {
	a.post("/volumes", fields{"name": "v", "sizeBytes": 128 << 20, "tags": fields{"old": "1"}})
	a.refused(http.StatusBadRequest, "POST", "/volumes/v", fields{"iopsMax": "many"}, "iopsMax must be a whole number")
	change := fields{"tags": fields{"tier": "gold"}, "removeTags": []string{"old"}, "iopsMax": 500, "burstMs": 2000}
	var line api.Line
	if a.want(http.StatusOK, "POST", "/volumes/v?only=command", change, &line); line.Command != "cairn volume set v --tag tier=gold --untag old --iops 500 --burst 2s" {
		t.Error(line.Command)
	}
	a.post("/volumes/v", change)
	a.post("/volumes/v/resize", fields{"sizeBytes": 64 << 20})
	a.post("/volumes/v/undo-shrink", nil)
	if v := read[health.Volume](a, "/volumes/v"); v.SizeBytes != 128<<20 || v.Qos.IOPS != 500 || v.Qos.BurstMs != 2000 || len(v.Tags) != 1 {
		t.Errorf("%+v", v)
	}
	if rows := read[[]clusterops.VolumeRow](a, "/volume-rows"); len(rows) != 1 || rows[0].Tags["tier"] != "gold" || !rows[0].BackupDue || read[clusterops.Overview](a, "/overview").WithoutBackup.Count != 1 {
		t.Errorf("%+v", rows)
	}
	if xml := read[api.Text](a, "/volumes/v/xml?target=vdc").Text; !strings.Contains(xml, "vdc") {
		t.Error(xml)
	}
	var trusted api.Done
	if a.want(http.StatusOK, "POST", "/volumes/v/trust", nil, &trusted); !strings.Contains(strings.Join(trusted.Messages, ""), "nothing to trust") {
		t.Error(trusted)
	}
	a.want(http.StatusOK, "DELETE", "/volumes/v", nil, nil)
	a.post("/volumes/v/undelete", fields{"name": "w"})
	a.want(http.StatusOK, "DELETE", "/volumes/w", nil, nil)
	a.post("/volumes/w/purge", nil)
	a.want(http.StatusNotFound, "POST", "/volumes/w/undelete", nil, nil)
}

func vmSettings(t *testing.T, _ *cluster, a *browser) {
	a.post("/volumes", fields{"name": "disk", "sizeBytes": 4 << 20})
	a.post("/vms", fields{"name": "m", "disks": []string{"disk"}, "cpus": 2, "display": true})
	a.refused(http.StatusBadRequest, "POST", "/vms/m", fields{"restart": "sometimes"}, "use one of always")
	a.refused(http.StatusBadRequest, "POST", "/vms/m", fields{"cpus": 0}, "")
	a.post("/vms/m", fields{"memoryBytes": 256 << 20, "restart": "never", "display": "", "priority": -2})
	a.post("/vms/m/disks/disk/transport", fields{"bus": "sata"})
	if m := read[vmops.VM](a, "/vms/m"); m.CPUs != 2 || m.Memory != 256<<20 || m.Restart != "never" || m.Display != "" || m.Priority != -2 || !strings.Contains(jsonText(t, m), `"sataDisks":["disk"]`) {
		t.Errorf("%+v", m)
	}
	if read[clusterops.Explained](a, "/vms/m/placement").VM != "m" {
		t.Error("the placement of another VM is explained")
	}
	var line api.Line
	if a.want(http.StatusOK, "POST", "/vms/m/exec?only=command", fields{"argv": []string{"login", "secret"}}, &line); line.Command != "cairn vm exec m -- login ARGUMENTS" {
		t.Error(line.Command)
	}
}

func clusterSettings(t *testing.T, _ *cluster, a *browser) {
	a.post("/placement", fields{"policy": "even", "restartMs": -1})
	a.post("/placement", fields{"weights": fields{"red": 2}})
	if p := read[api.PlacementPolicy](a, "/placement"); p.Policy != "balanced" || p.RestartMs != -1 || p.Weights["red"] != 2 || p.Rebalance != "follow" {
		t.Errorf("%+v", p)
	}
	a.refused(http.StatusBadRequest, "POST", "/retention", fields{}, "nothing to change")
	if a.post("/retention", fields{"minimumSeconds": 7200}); read[volumeops.Retention](a, "/retention").MinimumSeconds != 7200 {
		t.Error("the period is unchanged")
	}
	var report api.Done
	if a.want(http.StatusOK, "POST", "/hosts/host-1/drain", fields{"dryRun": true}, &report); len(report.Messages) == 0 || read[[]health.Host](a, "/hosts")[0].Drained {
		t.Errorf("a dry run reports %v", report)
	}
	a.refused(http.StatusBadRequest, "POST", "/authentication", fields{}, "mode is missing")
}

func disks(t *testing.T, _ *cluster, a *browser) {
	dir := t.TempDir()
	a.refused(http.StatusBadRequest, "POST", "/hosts/host-1/stores", fields{"path": "relative", "sizeBytes": 1 << 30}, "absolute")
	var added clusterops.StoreDisk
	a.want(http.StatusOK, "POST", "/hosts/host-1/stores", fields{"path": filepath.Join(dir, "a"), "sizeBytes": 1 << 30, "thin": true}, &added)
	var grown clusterops.GrownStore
	if a.want(http.StatusOK, "POST", "/stores/"+added.ID+"/grow", fields{"sizeBytes": 2 << 30}, &grown); grown.To <= grown.From {
		t.Errorf("%+v", grown)
	}
	a.post("/stores/"+added.ID+"/verify", nil)
	a.post("/stores/"+added.ID+"/retire", nil)
	a.post("/stores/"+added.ID+"/resume", nil)
	if all := read[[]health.Store](a, "/stores"); len(all) != 2 || all[0].Retired || all[1].Retired {
		t.Errorf("%+v", all)
	}
	a.want(http.StatusOK, "GET", "/history?store="+added.ID[:8], nil, nil)
	a.want(http.StatusNotFound, "GET", "/history?host=none", nil, nil)
	a.refused(http.StatusBadRequest, "GET", "/history?host=host-1&store=1", nil, "only one")
	a.post("/stores/"+added.ID+"/retire", nil)
	a.want(http.StatusOK, "DELETE", "/stores/"+added.ID, nil, nil)
}

// allLists reads everything that needs no name, so that the transport validates it.
func allLists(t *testing.T, _ *cluster, a *browser) {
	for path, methods := range api.Document()["paths"].(fields) {
		if methods.(fields)["get"] != nil && !strings.Contains(path, "{") && path != "/changes" && path != "/history/load" {
			a.want(http.StatusOK, "GET", path, nil, nil)
		}
	}
}
