package cli

import (
	"bufio"
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api/apitest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
)

// The responses that tests get from the API must match its OpenAPI document.
func init() { http.DefaultClient.Transport = apitest.NewTransport(api.Document()) }

// parseCommand returns an error unless a command exists, accepts its flags and arguments, and needs no more.
func parseCommand(line string) error {
	cmd, args, err := RootCommand().Find(strings.Fields(line))
	if err != nil {
		return err
	}
	if cmd.RunE == nil {
		return errors.New("it has only subcommands")
	}
	if err := cmd.ParseFlags(args); err != nil {
		return err
	}
	return errors.Join(cmd.ValidateArgs(cmd.Flags().Args()), cmd.ValidateRequiredFlags())
}

// Every equivalent command that the web console can show is valid, with the fewest and with all its flags.
func TestAPIEquivalentCommandsExist(t *testing.T) {
	for operation, lines := range api.SampleCommands() {
		for _, line := range lines {
			if err := parseCommand(strings.TrimPrefix(line, "cairn ")); err != nil {
				t.Errorf("%s is said to be `%s`: %v", operation, line, err)
			}
		}
	}
}

// A VM's serial console works over HTTP for the client that opened it.
func TestVMConsoleOverHTTP(t *testing.T) {
	t.Parallel()
	g := bootVM(t, 1)
	l, err := local.Open(g.dir)
	if err != nil {
		t.Fatal(err)
	}
	api, token := "http://"+l.Meta[0].HTTP+"/api/v1", g.ok("api", "token", "ann", "--role", "operator")
	ask := func(method, path string, body io.Reader) *http.Response {
		t.Helper()
		r, err := http.NewRequestWithContext(g.ctx, method, api+path, body)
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
	g.sh("true") // waits for the boot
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
