package join

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/host"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metanode"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// testMachine has what the package installs, in a temporary directory.
type testMachine struct {
	Machine
	t    *testing.T
	said strings.Builder

	units  map[string]io.Closer // the running ones
	failAt []string             // the next systemctl calls that fail
}

func install(t *testing.T, address string) *testMachine {
	root := t.TempDir()
	m := &testMachine{t: t, ConfigDir: filepath.Join(root, "etc", address), DataDir: filepath.Join(root, "lib")}
	m.Say = func(format string, args ...any) { fmt.Fprintf(&m.said, format+"\n", args...) }
	_, err := config.Layout{Name: "of-" + address, Hosts: []string{address}}.Write(filepath.Join(root, "etc"))
	must(t, err)
	for _, name := range []string{"host.toml", "meta.toml"} {
		text := strings.NewReplacer("/var/lib/cairn", m.DataDir, "/etc/cairn", m.ConfigDir, "log_format", "timeout_ms = 200\nlog_format").Replace(string(m.read(name)))
		if name == "host.toml" {
			text = strings.NewReplacer("timeout_ms = 200\n", "", "\nguard ", "\n# guard ", "\nsize = ", "\nsize = \"1G\" # ").Replace(text)
		}
		must(t, os.WriteFile(m.configFile(name), []byte(text), 0o600))
	}
	return m
}

func (m *testMachine) read(name string) []byte {
	m.t.Helper()
	b, err := os.ReadFile(m.configFile(name))
	must(m.t, err)
	return b
}

func (m *testMachine) runHost() *host.Host {
	m.t.Helper()
	cfg, err := config.LoadHost(m.configFile("host.toml"))
	must(m.t, err)
	ctx, cancel := context.WithTimeout(m.t.Context(), time.Minute)
	defer cancel()
	h, err := host.Start(ctx, cfg, slog.New(slog.DiscardHandler))
	must(m.t, err)
	return h
}

// run runs the machine's own cluster while f works with it.
func (m *testMachine) run(f func(c *client.Client)) {
	m.t.Helper()
	cfg, err := config.LoadMetaNode(m.configFile("meta.toml"))
	must(m.t, err)
	node, err := metanode.Start(cfg, slog.New(slog.DiscardHandler))
	must(m.t, err)
	h := m.runHost()
	keys, err := cfg.Keys()
	must(m.t, err)
	c := client.New(client.Config{Addrs: []string{cfg.API}, Who: "test", Keys: keys})
	defer func() { must(m.t, c.Close(), h.Close(), node.Close()) }()
	f(c)
}

func newToken(t *testing.T, c *client.Client) string {
	t.Helper()
	nodes, err := c.Members(t.Context())
	must(t, err)
	ticket := keyring.NewTicket(keyring.AnyHost, nodes)
	sum := sha256.Sum256(ticket.Secret)
	_, err = c.Do(t.Context(), &pb.Command{Op: &pb.Command_MakeToken{MakeToken: &pb.MakeToken{SecretSha256: sum[:], Uses: 1, ValidSeconds: 3600}}})
	must(t, err)
	token, err := keyring.WriteTicket(ticket)
	must(t, err)
	return token
}

// wantHost starts a machine's host, and checks its name and number of keys in the cluster.
func (m *testMachine) wantHost(c *client.Client, name string, keys int) {
	m.t.Helper()
	h := m.runHost()
	got, err := c.Host(m.t.Context(), name)
	if must(m.t, err, h.Close()); len(got.Host.Wraps) != keys || len(got.Host.WrongKeys) > 0 || len(got.Stores) != 1 {
		m.t.Errorf("the cluster has %v after:\n%s", got, &m.said)
	}
}

func TestJoin(t *testing.T) {
	first := install(t, "127.79.0.1")
	first.run(func(c *client.Client) {
		options := func(t *testing.T, n int) config.NewHost {
			return config.NewHost{Token: newToken(t, c), Name: fmt.Sprint("host-", n), Address: fmt.Sprint("127.79.0.", n), Size: "256M"}
		}
		t.Run("sets an unused cluster and its key aside, also after an interruption", func(t *testing.T) {
			m, h := install(t, "127.79.0.2"), options(t, 2)
			m.run(func(*client.Client) {})
			stray, interrupted := m.read("volume.key"), errors.New("interrupted")
			for _, failing := range []string{"disable", "enable"} {
				m.Systemctl = func(_ context.Context, args ...string) error { return map[string]error{failing: interrupted}[args[0]] }
				if err := m.Join(t.Context(), h); !errors.Is(err, interrupted) {
					t.Fatal(err)
				}
			}
			m.Systemctl = nil
			must(t, m.Join(t.Context(), h))
			if !bytes.Equal(m.read("volume.key.before-join"), stray) || exists(m.configFile("meta.toml")) || !exists(m.hostDir()+asideSuffix+"/store-1") || !strings.Contains(m.said.String(), "scp -p") {
				t.Errorf("after:\n%s", &m.said)
			}
			m.wantHost(c, "host-2", 0)
			m.refuses("already a host", func() error { return m.Join(t.Context(), options(t, 7)) })
		})
		t.Run("keeps the cluster's key, and changes nothing for a name that is taken", func(t *testing.T) {
			m, h := install(t, "127.79.0.3"), options(t, 3)
			must(t, os.WriteFile(m.configFile("volume.key"), first.read("volume.key"), 0o600))
			taken := h
			taken.Name = "host-1"
			if err := m.Join(t.Context(), taken); err == nil || !strings.Contains(err.Error(), "--name") || m.said.Len() > 0 {
				t.Errorf("%v after:\n%s", err, &m.said)
			}
			must(t, m.Join(t.Context(), h))
			m.wantHost(c, "host-3", 1)
		})
		t.Run("refuses a store that is too small, and flags that a repeat would ignore", func(t *testing.T) {
			m, h := install(t, "127.79.0.6"), options(t, 6)
			join := func(size, rack string) func() error {
				h.Size, h.Labels = size, map[string]string{"rack": rack}
				return func() error { return m.Join(t.Context(), h) }
			}
			m.refuses("cannot hold a store", join("500K", "r1"))
			must(t, join("1G", "r1")())
			must(t, join("1024M", "r1")())
			m.refuses("leave out --size", join("2G", "r1"))
			m.refuses("leave out --label", join("1G", "r2"))
		})
		t.Run("refuses a machine with volumes", func(t *testing.T) {
			m := install(t, "127.79.0.4")
			m.run(func(own *client.Client) {
				_, err := own.Do(t.Context(), &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "mine", SizeBytes: 64 << 20, Replicas: 1}}})
				must(t, err)
			})
			if err := m.Join(t.Context(), options(t, 4)); err == nil || !strings.Contains(err.Error(), "has volumes (mine)") || m.said.Len() > 0 {
				t.Errorf("%v after:\n%s", err, &m.said)
			}
		})
		t.Run("by hand, first_keys must go, and the identity made from it is replaced", func(t *testing.T) {
			m := install(t, "127.79.0.5")
			file := m.configFile("host.toml")
			text := strings.NewReplacer(`"host-1"`, `"host-5"`, "of-127.79.0.5", "of-127.79.0.1", "127.79.0.5:7100", "127.79.0.1:7100").Replace(string(m.read("host.toml")))
			must(t, os.WriteFile(file, []byte(text), 0o600))
			cfg, err := config.LoadHost(file)
			must(t, err)
			_, err = cfg.Keys() // as a start with this file does
			text = fmt.Sprintf("join_token = %q\n%s", newToken(t, c), text)
			must(t, err, os.WriteFile(file, []byte(text), 0o600), os.Remove(m.configFile("volume.key")))
			if _, err := config.LoadHost(file); err == nil || !strings.Contains(err.Error(), "cairn host join") {
				t.Errorf("first_keys next to join_token: %v", err)
			}
			must(t, os.WriteFile(file, []byte(strings.Replace(text, "\nfirst_keys", "\n# first_keys", 1)), 0o600))
			m.wantHost(c, "host-5", 0)
		})
	})
}
