package cli

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// The daemons here wait for a cluster that does not exist, or have not begun to serve.
func TestDaemonsThatAreStoppedWhileStartingSucceed(t *testing.T) {
	const nobody = "127.77.9.1:7100"
	dir := t.TempDir()
	token, err := keyring.WriteTicket(&pb.Ticket{Secret: []byte("s"), Doors: []*pb.Door{{Addr: nobody}}})
	if err != nil {
		t.Fatal(err)
	}
	config := func(name, settings string) string {
		file := filepath.Join(dir, name+".toml")
		if err := os.WriteFile(file, fmt.Appendf(nil, "cluster = 'c'\ndir = %q\njoin_token = %q\n%s", filepath.Join(dir, name), token, settings), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	host := config("host", fmt.Sprintf("name = 'h'\nmeta = [%q]\ndata = '127.77.9.2:7110'\ncontrol = '127.77.9.2:7111'\nguard = '127.77.9.2:7113'\n"+
		"[[store]]\npath = %q\nsize = '128M'\nthin = true", nobody, filepath.Join(dir, "store")))
	meta := config("meta", "id = 'm'\njoin = true\napi = '127.77.9.2:7100'\nraft = '127.77.9.2:7101'")
	t.Setenv("GOMAXPROCS", "2") // or `meta run` changes it
	ctx, stop := context.WithCancel(t.Context())
	stop()
	for _, args := range [][]string{
		{"meta", "run", "--config", meta},
		{"guard", "run", "--config", host},
		{"host", "run", "--config", host},
		{"csi", "--node", "n", "--service", dir, "--endpoint", "unix://" + filepath.Join(dir, "csi.sock")},
	} {
		root := RootCommand()
		root.SetArgs(args)
		if err := root.ExecuteContext(ctx); err != nil {
			t.Errorf("%s: %v", args[0], err)
		}
	}
}
