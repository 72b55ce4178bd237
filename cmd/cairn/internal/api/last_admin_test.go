package api_test

import (
	"net/http"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
)

func TestLastAdministratorStays(t *testing.T) {
	t.Parallel()
	n := newSignOnNode(t) // the cheapest cluster with authentication
	login := func(name string) *browser {
		token, err := userops.Users(n.admin).APIToken(t.Context(), userops.NewCredential{Name: name, Role: "admin"})
		n.must(err)
		return n.browser(t, token)
	}
	ann := login("ann")
	ann.refused(http.StatusBadRequest, "POST", "/users", fields{"name": "eve", "keyValidSeconds": 0}, "at least 1")
	ann.refused(http.StatusConflict, "POST", "/users/ann", fields{"role": "viewer"}, "last administrator")
	ann.refused(http.StatusConflict, "DELETE", "/credentials/"+read[[]userops.User](ann, "/users")[0].ID, nil, "last administrator")
	ann.refused(http.StatusConflict, "DELETE", "/users/ann", nil, "last administrator")
	ann.post("/users/ann", fields{"role": "admin"})

	bob := login("bob")
	ann.post("/users/ann", fields{"role": "viewer"})
	bob.want(http.StatusOK, "DELETE", "/users/bob?force=true", nil, nil)
}
