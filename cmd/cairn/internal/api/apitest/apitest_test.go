package apitest_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api/apitest"
)

func TestWrongResponsesFail(t *testing.T) {
	client := http.Client{Transport: apitest.NewTransport(api.Document())}
	for body, valid := range map[string]bool{`[]`: true, `null`: false, `[{"volume": "v", "copiesLeft": 1, "attachedThere": true}]`: true, `[{"volume": "v"}]`: false} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, body)
		}))
		res, err := client.Get(server.URL + "/api/v1/hosts/h/without")
		if (err == nil) != valid {
			t.Errorf("%s: %v", body, err)
		}
		if err == nil {
			_ = res.Body.Close()
		}
		server.Close()
	}
}
