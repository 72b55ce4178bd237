package config

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestLayoutOfAnyNumberOfMachines(t *testing.T) {
	addresses := []string{"10.0.0.3", "10.0.0.1", "fd00::1", "node-1", "10.0.0.2"}
	for _, c := range []struct {
		hosts, nodes int
		tiebreaker   string
	}{{1, 1, ""}, {2, 1, ""}, {2, 3, "10.0.0.9"}, {3, 3, ""}, {4, 3, ""}, {5, 3, ""}} {
		to := filepath.Join(t.TempDir(), "cluster")
		machines, err := Layout{"a$1", addresses[:c.hosts], c.tiebreaker}.Write(to)
		if err != nil || len(machines) != max(c.hosts, c.nodes) {
			t.Fatalf("%+v: %+v, %v", c, machines, err)
		}
		var apis []string
		for _, m := range machines[:c.nodes] {
			apis = append(apis, withColon(m.Address)+"7100")
		}
		for i, m := range machines {
			n, err := LoadMetaNode(filepath.Join(to, m.Address, "meta.toml"))
			if (err == nil) != (i < c.nodes) || err == nil && (n.ID != m.MetaNode || n.API != apis[i] ||
				len(n.Peers) != c.nodes || n.Peers[i] != Peer{n.ID, n.API, n.Raft} || n.Tiebreaker != (i >= c.hosts)) {
				t.Errorf("%+v, %s: %+v, %v", c, m.Address, n, err)
			}
			h, err := LoadHost(filepath.Join(to, m.Address, "host.toml"))
			if (err == nil) != (i < c.hosts) || err == nil && (h.Name != m.Host || h.Cluster != "a$1" ||
				h.Data != withColon(m.Address)+"7110" || !slices.Equal(h.Meta, apis)) {
				t.Errorf("%+v, %s: %+v, %v", c, m.Address, h, err)
			}
			if _, err := os.Stat(filepath.Join(to, m.Address, "volume.key")); (err == nil) != (i < c.hosts) {
				t.Errorf("%+v, %s: exactly the hosts need the encryption key: %v", c, m.Address, err)
			}
		}
	}
}

func TestBadLayoutWritesNothing(t *testing.T) {
	for says, l := range map[string]Layout{
		"--name is empty":      {"", []string{"a"}, ""},
		"--machines is empty":  {"c", nil, ""},
		"is for two hosts":     {"c", []string{"a", "b", "c"}, "d"},
		"b is listed twice":    {"c", []string{"a", "b"}, "b"},
		"] is listed twice":    {"c", []string{"fd00::1", "[fd00:0::1]"}, ""},
		"without a port":       {"c", []string{"10.0.0.1:7100"}, ""},
		`"10.0.0.1/24" is not`: {"c", []string{"10.0.0.1/24"}, ""},
		`"10.0.0.256" is not`:  {"c", []string{"10.0.0.256"}, ""},
		`"" is not`:            {"c", []string{"a", "b", ""}, ""},
		"cannot reach 0.0.0.0": {"c", []string{"a", "b"}, "0.0.0.0"},
		"255.255.255.255":      {"c", []string{"255.255.255.255"}, ""},
		"reach 127.0.0.1":      {"c", []string{"10.0.0.1", "10.0.0.2"}, "127.0.0.1"},
		"too long":             {"c", []string{"a", strings.Repeat("b", 300)}, ""},
	} {
		to := filepath.Join(t.TempDir(), "cluster")
		if _, err := l.Write(to); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%+v: %v, want %q", l, err, says)
		}
		if _, err := os.Stat(to); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%+v left its directory: %v", l, err)
		}
	}
}
