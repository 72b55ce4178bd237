package security_test

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestNewTenantSeesNoTaskOrEventOfItsPredecessor(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	layout, err := local.Open(n.Dir)
	n.Must(err)
	ask := func(token, method, path, body string) string {
		r, err := http.NewRequestWithContext(t.Context(), method, "http://"+layout.Meta[0].HTTP+"/api/v1"+path, strings.NewReader(body))
		n.Must(err)
		r.Header.Set("Authorization", "Bearer "+token)
		r.Header.Set("Content-Type", "application/json")
		res, err := http.DefaultClient.Do(r)
		n.Must(err)
		defer func() { _ = res.Body.Close() }() // it has been read
		text, err := io.ReadAll(res.Body)
		if err != nil || res.StatusCode != http.StatusOK {
			t.Fatalf("%s %s: %s, %s, %v", method, path, res.Status, text, err)
		}
		return string(text)
	}
	for _, volume := range []string{"acme.earlier", "acme.later"} {
		n.OK("tenant", "set", "acme", "--logical", "1G")
		token := n.OK("api", "token", "bob", "--tenant", "acme")
		ask(token, "POST", "/volumes", `{"name": "`+volume+`", "sizeBytes": 4194304, "replicas": 1}`)
		for _, path := range []string{"/tasks", "/events", "/events?last=5"} {
			if text := ask(token, "GET", path, ""); !strings.Contains(text, volume) || volume == "acme.later" && strings.Contains(text, "earlier") {
				t.Errorf("%s of the owner of %s: %s", path, volume, text)
			}
		}
		n.OK("volume", "rm", volume, "--now")
		n.OK("user", "rm", "acme/bob")
		n.OK("tenant", "rm", "acme")
	}
}
