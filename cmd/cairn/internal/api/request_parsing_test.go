package api

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

func TestDecodingIsProportionalToTheBody(t *testing.T) {
	for _, c := range [][3]string{{`{"names":[`, `"",`, `""]}`}, {`{"tags":{`, `"a":"b",`, `"c":""}}`}, {`{"names":`, `[`, ``}, {`{`, `"x":1,`, `"y":1}`}, {`{"names":[`, `1,`, `1]}`}} {
		testenv.Proportional(t, 200, maxBody, 150, func(size int) func() {
			body := c[0] + strings.Repeat(c[1], (size-20)/len(c[1])) + c[2]
			r := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(body))
			r.Header.Set("Content-Type", "application/json")
			return func() {
				var in struct {
					Names []string          `json:"names"`
					Tags  map[string]string `json:"tags"`
				}
				if err := decode(r, &in); err != nil && len(err.Error()) > 200 {
					t.Errorf("the error has %d bytes: %.200v", len(err.Error()), err)
				}
				canonicalJSON([]byte(body))
			}
		})
	}
}
