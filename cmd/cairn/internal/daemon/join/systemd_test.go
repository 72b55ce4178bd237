package join

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/host"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metanode"
	"github.com/cairnstore/cairn/meta/client"
)

// boot installs a machine whose units run in this process.
func boot(t *testing.T, address string) *testMachine {
	m := install(t, address)
	m.units, m.Systemctl = map[string]io.Closer{}, m.systemctl
	t.Cleanup(m.powerOff)
	return m
}

var errInterrupted = errors.New("interrupted")

func (m *testMachine) systemctl(ctx context.Context, args ...string) error {
	if len(m.failAt) > 0 && strings.HasPrefix(strings.Join(args, " "), m.failAt[0]) {
		m.failAt = m.failAt[1:]
		return errInterrupted
	}
	for _, unit := range args[1:] {
		unit = strings.TrimSuffix(unit, ".service")
		running := m.units[unit]
		if running != nil && args[0] != "enable" {
			delete(m.units, unit)
			if err := running.Close(); err != nil {
				return err
			}
		}
		if args[0] == "enable" && running == nil || args[0] == "try-restart" && running != nil {
			if err := m.startUnit(ctx, unit); err != nil {
				return err
			}
		}
	}
	return nil
}

func (m *testMachine) startUnit(ctx context.Context, unit string) (err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	log := slog.New(slog.NewTextHandler(m.t.Output(), &slog.HandlerOptions{Level: slog.LevelError}))
	var started io.Closer
	switch unit {
	case "cairn-meta":
		cfg := m.node()
		cfg.TimeoutMs = 300
		started, err = metanode.Start(cfg, log)
	case "cairn-host":
		cfg := m.host()
		cfg.Guard, cfg.Stores[0].Thin = "", true
		started, err = host.Start(ctx, cfg, log)
	}
	if err == nil && started != nil {
		m.units[unit] = started
	}
	return err
}

func (m *testMachine) node() *config.MetaNode {
	cfg, err := config.LoadMetaNode(m.configFile("meta.toml"))
	must(m.t, err)
	return cfg
}

func (m *testMachine) host() *config.Host {
	cfg, err := config.LoadHost(m.configFile("host.toml"))
	must(m.t, err)
	return cfg
}

func (m *testMachine) ctl(args ...string) {
	m.t.Helper()
	must(m.t, m.systemctl(context.Background(), args...))
}

func (m *testMachine) powerOff() { m.ctl("disable", "cairn-host", "cairn-meta") }

// interrupted runs a command that is interrupted at each of the systemctl calls, and then to its end.
func (m *testMachine) interrupted(run func() error, calls ...string) {
	m.t.Helper()
	m.failAt = calls
	for _, call := range calls {
		if err := run(); !errors.Is(err, errInterrupted) {
			m.t.Fatalf("at %s: %v", call, err)
		}
	}
	must(m.t, run())
}

// root returns the session of a command that root runs on a machine with a metadata node.
func (m *testMachine) root() *admin.Session {
	c := client.New(client.Config{Addrs: config.MetaHere(m.ConfigDir), Who: "root", GiveUp: time.Minute})
	m.t.Cleanup(func() { must(m.t, c.Close()) })
	return &admin.Session{Meta: c, Say: m.Say}
}

func (m *testMachine) hostToken(r clusterops.CreateHostToken) string {
	m.t.Helper()
	r.Uses, r.ValidSeconds = 1, 3600
	token, err := clusterops.Hosts(m.root()).CreateToken(m.t.Context(), r)
	must(m.t, err)
	return token
}

func (m *testMachine) metaToken(name string) string {
	m.t.Helper()
	token, err := clusterops.MetaNodes(m.root()).CreateToken(m.t.Context(), clusterops.CreateNodeToken{Replaces: name, ValidSeconds: 3600})
	must(m.t, err)
	return token
}

// refuses checks that a command fails with a text and leaves the configuration alone.
func (m *testMachine) refuses(text string, run func() error) {
	m.t.Helper()
	files := func() (all string) {
		entries, err := os.ReadDir(m.ConfigDir)
		must(m.t, err)
		for _, e := range entries {
			all += e.Name() + string(m.read(e.Name()))
		}
		return all
	}
	before := files()
	if err := run(); err == nil || !strings.Contains(err.Error(), text) || files() != before {
		m.t.Fatalf("want %q and no change, got %v after:\n%s", text, err, &m.said)
	}
}

// wantVoters waits until the cluster consists of these reachable voters, given as NAME@ADDRESS.
func (m *testMachine) wantVoters(want ...string) {
	m.t.Helper()
	var got []string
	c := m.root().Meta
	if !await(m.t.Context(), func(ctx context.Context) bool {
		nodes, err := c.Members(ctx)
		got = nil
		for _, n := range nodes {
			if n.Role == "voter" && n.State != unreachable {
				got = append(got, n.Name+"@"+config.MachineOf(n.Addr))
			}
		}
		slices.Sort(got)
		return err == nil && len(nodes) == len(want) && slices.Equal(got, want)
	}) {
		m.t.Fatalf("the voters are %v, want %v", got, want)
	}
}
