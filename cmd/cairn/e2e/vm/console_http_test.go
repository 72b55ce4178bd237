package vm_test

import (
	"bufio"
	"encoding/base64"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A VM's serial console works over HTTP for the client that opened it.
func TestVMConsoleOverHTTP(t *testing.T) {
	t.Parallel()
	g := testkit.BootVM(t, 1)
	l, err := local.Open(g.Dir)
	if err != nil {
		t.Fatal(err)
	}
	api, token := "http://"+l.Meta[0].HTTP+"/api/v1", g.OK("api", "token", "ann", "--role", "operator")
	ask := func(method, path string, body io.Reader) *http.Response {
		t.Helper()
		r, err := http.NewRequestWithContext(g.Ctx, method, api+path, body)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Authorization", "Bearer "+token)
		r.Header.Set("Content-Type", "application/json")
		res, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		return res
	}
	g.Sh("true") // waits for the boot
	screen := ask("GET", "/vms/m/reach/console", nil)
	defer func() {
		if err := screen.Body.Close(); err != nil {
			t.Error(err)
		}
	}()
	lines, said := bufio.NewScanner(screen.Body), ""
	for lines.Scan() {
		data, is := strings.CutPrefix(lines.Text(), "data: ")
		switch b, err := base64.StdEncoding.DecodeString(data); {
		case !is:
		case said == "": // the first event is the console's ID
			said = "\n"
			typed := base64.StdEncoding.EncodeToString([]byte("echo $((6 * 7))\n"))
			if res := ask("POST", "/typed/"+data, strings.NewReader(`{"data": "`+typed+`"}`)); res.StatusCode != http.StatusOK {
				t.Fatalf("typing is answered with %s", res.Status)
			}
		case err != nil:
			t.Fatal(err)
		default:
			said += string(b)
		}
		if strings.Contains(said, "\n42\r") {
			return
		}
	}
	t.Fatalf("the console ended (%v) after %q", lines.Err(), said)
}
