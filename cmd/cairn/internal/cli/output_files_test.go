package cli

import (
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func TestOutputReplacesOnlyEarlierOutput(t *testing.T) {
	t.Chdir(t.TempDir())
	run := func(line string) error {
		root := RootCommand()
		root.SetArgs(strings.Fields(line))
		return root.ExecuteContext(t.Context())
	}
	const other = "<domain>"
	for _, line := range []string{"place simulate churn-0.95 --hosts 3 --write db.xml", "chaos sim --steps 1 --out db.xml",
		"chaos check --uri nbd+unix:///?socket=none --out db.xml", "chaos check --uri nbd+unix:///?socket=none --report db", "chaos run unknown --out db.xml"} {
		if err := os.WriteFile("db.xml", []byte(other), 0o600); err != nil {
			t.Fatal(err)
		}
		err := run(line)
		if b, _ := os.ReadFile("db.xml"); status.Of(err) != status.Exists || string(b) != other {
			t.Errorf("%s: the file starts with %.8q: %v", line, b, err)
		}
	}
	for range 2 {
		if err := run("place simulate churn-0.95 --hosts 3 --write trace"); err != nil {
			t.Error(err)
		}
	}
}
