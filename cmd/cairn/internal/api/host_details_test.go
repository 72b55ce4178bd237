package api_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
)

func TestHostDetailsAndLoadHistory(t *testing.T) {
	t.Parallel()
	c := up(t, false)
	a := c.administrator(t)
	a.post("/tenants", fields{"name": "acme"})
	var login api.Token
	a.want(http.StatusOK, "POST", "/users", fields{"name": "bob", "tenant": "acme"}, &login)
	bob := c.browser(t, "")
	bob.want(http.StatusOK, "POST", "/login", api.Login{Token: login.Token}, nil)
	for name, owner := range map[string]*browser{"other": a, "acme.own": bob} {
		owner.post("/volumes", fields{"name": name, "sizeBytes": 64 << 20})
		owner.post("/vms", fields{"name": name, "disks": []string{name}})
	}
	for path, codes := range map[string][2]int{
		"/history/load?vm=acme.own":          {200, 200},
		"/history/load?vm=other":             {200, 404},
		"/history/load?vm=none":              {404, 404},
		"/history/load?host=host-1":          {200, 403},
		"/history/load?host=none":            {404, 403},
		"/history/load?host=host-1&vm=other": {400, 403},
		"/history/load?vm=other&seconds=0":   {400, 400},
		"/history/load":                      {400, 403},
		"/hosts/none/devices":                {404, 403},
	} {
		a.want(codes[0], "GET", path, nil, nil)
		bob.want(codes[1], "GET", path, nil, nil)
	}
	addr := read[clusterops.HostDetail](a, "/hosts/host-1").Control
	for _, path := range []string{"/hosts", "/hosts/h1"} { // its name for tenants
		if got := jsonText(t, read[any](bob, path)); strings.Contains(got, addr) {
			t.Errorf("%s shows the address %q to a tenant's user: %s", path, addr, got)
		}
	}
	if got := read[clusterops.HostDetail](a, "/hosts/host-1").Version; got != build.Version() {
		t.Errorf("the version of a running host is %q", got)
	}
}
