package restores

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/proto/pb"
)

func leaderOf(restore uint64) *node {
	return &node{lineage: &pb.Lineage{Founders: []uint64{restore}, StartedUnixNs: int64(restore)}, states: true, leads: true}
}

func TestLoginKeepsTheLatestRestore(t *testing.T) {
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	slow := OfLogin(dir, log)
	leaderOf(2).heardThrough(t, OfLogin(dir, log))
	leaderOf(1).heardThrough(t, slow)
	if status, watch := leaderOf(1).heardThrough(t, OfLogin(dir, log)); !status || watch {
		t.Errorf("an old leader's status is accepted: %v, its watch: %v", status, watch)
	}
}

func TestUnreadableRecordIsNotAbsent(t *testing.T) {
	for name, spoil := range map[string]func(path string) error{
		"corrupt":    func(path string) error { return os.WriteFile(path, []byte("corrupt"), 0o600) },
		"unreadable": func(path string) error { return os.Mkdir(path, 0o700) },
	} {
		dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
		must(t, errors.Join(spoil(filepath.Join(dir, File)), spoil(filepath.Join(dir, progressFile))))
		for _, n := range []*node{{}, leaderOf(1)} {
			if _, watch := n.heardThrough(t, OfLogin(dir, log)); watch {
				t.Errorf("a login whose record is %s accepts a node of lineage %v", name, n.lineage)
			}
		}
		for who, call := range map[string]grpc.UnaryClientInterceptor{"login": OfLogin(dir, log).call, "host": OpenProgress(dir, nil, log).call} {
			err := call(t.Context(), pb.Meta_Do_FullMethodName, nil, nil, nil, func(context.Context, string, any, any, *grpc.ClientConn, ...grpc.CallOption) error {
				return errors.New("it was sent")
			})
			if !strings.Contains(err.Error(), "delete the file") {
				t.Errorf("a command of a %s whose record is %s: %v", who, name, err)
			}
		}
	}
}

func TestCommandWithoutLoginRemembersARestore(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "cairn", "restores")
	for _, c := range []struct {
		name, addrs, cluster string
		lineage              *pb.Lineage
		want                 bool
	}{
		{"the original", "a b", "one", nil, true},
		{"its restore", "a b", "one", leaderOf(1).lineage, true},
		{"the original again", "b a", "one", nil, false},
		{"the original at other addresses", "c", "one", nil, true},
		{"a new cluster", "a b", "two", nil, true},
	} {
		f := WithoutLogin(dir, strings.Fields(c.addrs), slog.New(slog.DiscardHandler))
		if err := f.admit(sender(LeaderHeader(c.lineage, c.cluster, 1, 1)), "a"); (err == nil) != c.want {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

func TestLoginWorksWithoutItsRecord(t *testing.T) {
	f := OfLogin(filepath.Join(t.TempDir(), "missing"), slog.New(slog.DiscardHandler))
	for i, c := range []struct {
		node *node
		want bool
	}{
		{leaderOf(1), true},
		{&node{}, false},
		{&node{lineage: &pb.Lineage{Directory: 7}, states: true}, true},
		{&node{denies: true}, true},
		{&node{denies: true, states: true}, false},
	} {
		if _, got := c.node.heardThrough(t, f); got != c.want {
			t.Errorf("node %d is accepted: %v", i, got)
		}
	}
}
