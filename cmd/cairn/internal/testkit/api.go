package testkit

import (
	"encoding/json"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api/apitest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
)

// The responses that tests get from the API must match its OpenAPI document.
func init() { http.DefaultClient.Transport = apitest.NewTransport(api.Document()) }

// AskAPI sends a request as a new operator, and decodes the response.
func (c *Cluster) AskAPI(user, method, path string, into any) {
	c.T.Helper()
	l, err := local.Open(c.Dir)
	if err != nil {
		c.T.Fatal(err)
	}
	r, err := http.NewRequestWithContext(c.T.Context(), method, "http://"+l.Meta[0].HTTP+"/api/v1"+path, nil)
	if err != nil {
		c.T.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+c.OK("api", "token", user, "--role", "operator"))
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		c.T.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }() // it has been read
	if err := json.NewDecoder(res.Body).Decode(into); err != nil || res.StatusCode != http.StatusOK {
		c.T.Fatalf("%s %s: %s, %v", method, path, res.Status, err)
	}
}
