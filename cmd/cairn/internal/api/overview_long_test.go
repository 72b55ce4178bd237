package api_test

import (
	"net/http"
	"testing"
	"time"

	chaoscluster "github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
)

// A cluster with many hosts has an overview ready. It is served only on request, and only to callers who may
// see the whole cluster.
func TestLongSampledOverview(t *testing.T) {
	testenv.Long(t)
	const hosts, sampled = 33, "/overview?sampled=true"
	c := upWith(t, hosts, false)
	a := c.administrator(t)
	var token api.Token
	a.post("/tenants", fields{"name": "red"})
	a.want(http.StatusOK, "POST", "/api-tokens", fields{"name": "eve", "tenant": "red"}, &token)

	volumes := 0
	err := chaoscluster.Poll(t.Context(), time.Second, 2*time.Minute, "a sample", func() (bool, error) {
		volumes++
		a.post("/volumes", fields{"name": "v" + time.Now().Format("150405.000"), "sizeBytes": 1 << 20})
		if now := read[clusterops.Overview](a, "/overview"); now.Volumes.All != volumes {
			t.Fatalf("the overview counts %d of %d volumes", now.Volumes.All, volumes)
		}
		sample := read[clusterops.Overview](a, sampled)
		if sample.Hosts.Up != hosts || sample.Volumes.All < volumes && sample.AgeMs == 0 {
			t.Fatalf("with %d volumes, the sample is %+v", volumes, sample)
		}
		return sample.Volumes.All < volumes, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	c.browser(t, token.Token).want(http.StatusForbidden, "GET", sampled, nil, nil)
}
