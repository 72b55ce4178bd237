package config

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/BurntSushi/toml"
)

// The configurations generated for a single machine are valid and refer to no other machine, and
// local commands find the cluster through them.
func TestClusterOfOneMachine(t *testing.T) {
	to := filepath.Join(t.TempDir(), "cluster")
	if _, err := (Layout{Name: "home", Hosts: []string{"127.0.0.1"}}).Write(to); err != nil {
		t.Fatal(err)
	}
	folder := filepath.Join(to, "127.0.0.1")
	h, err := LoadHost(filepath.Join(folder, "host.toml"))
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"127.0.0.1:7100"}; !slices.Equal(h.Meta, want) || !slices.Equal(MetaHere(folder), want) || h.Cluster != "home" || h.FirstKeys == "" {
		t.Errorf("%+v; found %v", h, MetaHere(folder))
	}
	if s := h.Stores[0]; !s.Thin || s.SizeBytes < 1<<30 || s.SizeBytes == 500<<30 || len(h.Here()) > 0 {
		t.Errorf("%+v: %v", s, h.Here())
	}
	m, err := LoadMetaNode(filepath.Join(folder, "meta.toml"))
	if err != nil {
		t.Fatal(err)
	}
	if len(m.Peers) != 1 || len(m.here()) > 0 {
		t.Errorf("%+v: %v", m, m.here())
	}
}

func TestQuotedTextIsReadBack(t *testing.T) {
	const text = "a \"b\" \\ \a \v é\n"
	var got struct{ V string }
	if _, err := toml.Decode("v = "+quoteTOML(text)+" # a comment", &got); err != nil || got.V != text {
		t.Errorf("%q, %v", got.V, err)
	}
}
