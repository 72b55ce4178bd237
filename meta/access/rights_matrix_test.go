package access

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

var update = flag.Bool("update", false, "write testdata/rights.txt anew")

// requestOf returns an empty request for a key of the rights table.
func requestOf(name string) (method string, req any) {
	call, what, of := strings.Cut(name[strings.Index(name, "/")+1:], "/")
	method = "/cairn.v1." + name[:strings.Index(name, "/")] + "/" + call
	if !of {
		return method, nil
	}
	var m proto.Message = &pb.Command{}
	if call == "Query" {
		m = &pb.QueryRequest{}
	}
	r := m.ProtoReflect()
	if f := r.Descriptor().Fields().ByName(protoreflect.Name(what)); f.Message() != nil {
		r.Set(f, protoreflect.ValueOfMessage(r.NewField(f).Message()))
	} else {
		r.Set(f, map[protoreflect.Kind]protoreflect.Value{protoreflect.BoolKind: protoreflect.ValueOfBool(true),
			protoreflect.StringKind: protoreflect.ValueOfString("x"), protoreflect.BytesKind: protoreflect.ValueOfBytes([]byte("x"))}[f.Kind()])
	}
	return method, m
}

// The result of every call for every role is compared with a golden file, so that changes are
// reviewed.
func TestRightsMatrixOfEveryRole(t *testing.T) {
	key := keyring.Key{1}
	who := []struct {
		name string
		peer keyring.Peer
	}{
		{"nobody", keyring.Peer{Key: key}},
		{"metrics", keyring.Peer{Key: key, Name: "user/a", Role: "metrics"}},
		{"attach", keyring.Peer{Key: key, Name: "user/a", Role: "attach"}},
		{"viewer", keyring.Peer{Key: key, Name: "user/a", Role: "viewer"}},
		{"tenant", keyring.Peer{Key: key, Name: "tenant/acme/a", Role: "tenant"}},
		{"operator", keyring.Peer{Key: key, Name: "user/a", Role: "operator"}},
		{"admin", keyring.Peer{Key: key, Name: "user/a", Role: "admin"}},
		{"host", keyring.Peer{Key: key, Name: "host/host-1"}},
		{"meta", keyring.Peer{Key: key, Name: "meta/meta-1"}},
	}
	var b strings.Builder
	all := names()
	slices.Sort(all)
	for _, n := range all {
		fmt.Fprintf(&b, "%-36s", n)
		method, req := requestOf(n)
		for _, w := range who {
			word := w.name
			if Check(w.peer, method, req) != nil {
				word = strings.Repeat("-", len(word))
			}
			b.WriteString(" " + word)
		}
		b.WriteByte('\n')
	}
	const file = "testdata/rights.txt"
	if *update {
		if err := os.WriteFile(file, []byte(b.String()), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if got := b.String(); got != string(want) {
		for line := range strings.Lines(got) {
			if !strings.Contains(string(want), line) {
				t.Errorf("who may do what has changed: %s", line)
			}
		}
		t.Errorf("if that is as it should be: go test -run EveryRole ./meta/access -update")
	}
}
