// Package cairn_test checks the structural rules of the module: import layers, package names and
// comments, documented dependencies, and the size of files and functions. It reads the source of
// every package and reports one line per violation.
package cairn_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"testing"
)

const modulePath = "github.com/cairnstore/cairn"

// Size limits for hand-written Go files and functions. Generated files are exempt.
const (
	fileMaxLines = 700
	funcMaxLines = 80
)

const app = "cmd/cairn/internal/"

// orders are the lists of folders in which each may import only those before it. docs/dev/architecture.md draws them.
var orders = map[string][]string{
	"":             {"proto", "internal", "docs", "netplane", "meta", "placement", "chunk", "nbd", "vmhook", "chaos", "cmd"},
	app + "admin/": {"admintest", "userops", "volumeops", "vmops", "backupops", "clusterops"},
}

// cores decide, and have no sockets, clocks or goroutines. They import only proto, internal, each other and coreParts.
var cores = []string{"meta/state", "meta/fence", "meta/policy", "chunk/store", "chunk/survey", "chunk/volume", "nbd", "placement",
	"netplane", "netplane/topology", "vmhook/internal/dhcp", "vmhook/internal/qga", "vmhook/seed"}

// coreParts are computations and interfaces that cores use. They have the same rule for imports.
var coreParts = []string{"meta/cpuspec", "meta/risk", "netplane/signon", "chunk/blockcache", "chunk/cipher", "chunk/disk",
	"chunk/internal/buffers", "chunk/qos"}

// importers limits who may import a folder from outside it. Tests are exempt.
var importers = map[string][]string{
	"chaos":                 {app + "cli/bench", app + "cli/chaos", app + "testkit"},
	app + "cli":             {"cmd/cairn", app + "testkit"},
	app + "api":             {app + "cli", app + "daemon/local", app + "testkit"},
	app + "csi":             {app + "cli"},
	app + "testkit":         nil,
	app + "admin/admintest": nil,
}

// reasons documents why each direct third-party module and each tool is needed. Keys are module
// paths for requirements and package paths for tools.
var reasons = map[string]string{
	"github.com/BurntSushi/toml":                  "hand-written configuration files, with comments and clear errors",
	"github.com/santhosh-tekuri/jsonschema/v6":    "validates the HTTP API's responses against its OpenAPI document; imported only by tests",
	"github.com/anishathalye/porcupine":           "checks recorded block histories for linearizability; a custom checker would itself need verifying",
	"github.com/dgraph-io/ristretto/v2":           "the buffer type of Badger's stream writer; already a dependency of Badger",
	"github.com/dgraph-io/badger/v4":              "holds the metadata state: ordered keys, transactions and snapshots in pure Go",
	"github.com/container-storage-interface/spec": "the official CSI messages and services",
	"github.com/kubernetes-csi/csi-test/v5":       "the official CSI conformance suite; imported only by tests",
	"github.com/onsi/ginkgo/v2":                   "runs the CSI conformance suite, which is written with it",
	"github.com/onsi/gomega":                      "the assertions of the CSI conformance suite",
	"github.com/digitalocean/go-libvirt":          "a pure Go libvirt RPC client, generated from libvirt's own definitions and maintained upstream",
	"go.yaml.in/yaml/v3":                          "finds the mistakes for which cloud-init would ignore user data, and writes and reads a seed's meta-data",
	"github.com/cilium/ebpf":                      "assembles, loads and looks up the NIC firewall's eBPF programs without a C compiler",
	"github.com/coreos/go-systemd/v22":            "asks systemd for the VMs' scopes; the client that container runtimes use",
	"github.com/godbus/dbus/v5":                   "the D-Bus connection and value types of go-systemd",
	"github.com/google/go-containerregistry":      "writes the release's OCI image without a container daemon; not linked into cairn",
	"github.com/coreos/go-oidc/v3":                "OpenID Connect for single sign-on: discovery, and the verification of ID tokens",
	"golang.org/x/oauth2":                         "the authorization code flow with PKCE, on which go-oidc builds",
	"github.com/hashicorp/go-hclog":               "the logger interface that hashicorp/raft requires",
	"github.com/hashicorp/raft":                   "consensus for the metadata, which needs a proven implementation",
	"github.com/hashicorp/raft-boltdb/v2":         "stores the Raft log and vote; maintained by the authors of hashicorp/raft",
	"github.com/klauspost/compress":               "reads images compressed with zstd, which the standard library does not; a dependency of minio-go and Badger already",
	"github.com/minio/minio-go/v7":                "the S3 client for backups: signatures, retries, listing",
	"github.com/prometheus/client_golang":         "the official Prometheus client, for metrics",
	"github.com/pojntfx/go-nbd":                   "constants and header types of the NBD protocol, in Go",
	"github.com/spf13/cobra":                      "command tree, flags, usage and shell completion of the command line",
	"github.com/ulikunitz/xz":                     "reads images compressed with xz, as distributions publish them, where no xz program is installed",
	"gopkg.in/ini.v1":                             "parses the AWS config and credentials files; a dependency of minio-go already",
	"github.com/vbauerster/mpb/v8":                "progress bars that work on a terminal and in a log",
	"github.com/vishvananda/netlink":              "routes, links and addresses by netlink without calling ip(8)",
	"github.com/vishvananda/netns":                "network namespaces for the storage network's tests and labs",
	"github.com/wneessen/go-mail":                 "encodes and sends notification mail; net/smtp is frozen, and has neither MIME nor the LOGIN mechanism",
	"github.com/emersion/go-smtp":                 "an SMTP server that is independent of the client; imported only by tests",
	"github.com/emersion/go-sasl":                 "the authentication of that server",
	"github.com/spf13/pflag":                      "the flag set of cobra, named where commands share flags",
	"go.etcd.io/bbolt":                            "error values that distinguish a damaged Raft log file from a locked one",
	"golang.org/x/crypto":                         "Argon2id for deriving keys from passphrases, and the SSH key format; neither is in the standard library",
	"golang.org/x/net":                            "IDNA, for mail domains beyond ASCII; gRPC links it anyway",
	"golang.org/x/sys":                            "system calls the standard library lacks: fallocate, RWF_NOWAIT, O_DIRECT, flock",
	"golang.org/x/term":                           "raw terminal mode for the guest console, and terminal detection",
	"golang.org/x/text":                           "decodes text files by their byte-order mark, and Unicode normalization of passphrases",
	"google.golang.org/grpc":                      "the control plane's transport: deadlines, TLS, streams",
	"google.golang.org/protobuf":                  "the control plane's messages, versionable on disk and wire; its plugin is a tool",
	"pgregory.net/rapid":                          "property tests with shrinking for the core state machines",

	"google.golang.org/protobuf/cmd/protoc-gen-go":  "generates message code; pinned here so that make proto is reproducible",
	"google.golang.org/grpc/cmd/protoc-gen-go-grpc": "generates service code; pinned here so that make proto is reproducible",
	"honnef.co/go/tools/cmd/staticcheck":            "the linter of make check and make test",
}

// forbiddenNames are package names that do not describe a purpose.
var forbiddenNames = map[string]bool{"util": true, "utils": true, "common": true, "types": true, "helpers": true}

// listed is the part of `go list -json` that the rules need.
type listed struct {
	ImportPath string
	Name       string
	Dir        string
	GoFiles    []string
	Imports    []string
}

// rel is the package's path inside the module, "." for the root.
func (p listed) rel() string {
	if p.ImportPath == modulePath {
		return "."
	}
	return strings.TrimPrefix(p.ImportPath, modulePath+"/")
}

func within(pkg, folder string) bool { return pkg == folder || strings.HasPrefix(pkg, folder+"/") }

// place returns the position of a package's folder in the order below prefix, or -1.
func place(prefix, pkg string) int {
	return slices.IndexFunc(orders[prefix], func(folder string) bool { return within(pkg, prefix+folder) })
}

// importProblem returns the reason why from may not import to, or "" if it may.
func importProblem(from, to string) string {
	for prefix, order := range orders {
		if at := place(prefix, from); at >= 0 && place(prefix, to) > at {
			return "each of these folders may import only those before it: " + strings.Join(order, ", ")
		}
	}
	for folder, allowed := range importers {
		isAllowed := slices.ContainsFunc(allowed, func(a string) bool { return from == a || a != "cmd/cairn" && within(from, a) })
		if within(to, folder) && !within(from, folder) && !isAllowed {
			return fmt.Sprintf("only tests and %v may import %s", allowed, folder)
		}
	}
	pure := slices.Concat(cores, coreParts)
	switch {
	case slices.Contains(pure, from) && !slices.Contains(pure, to) && !within(to, "proto") && !within(to, "internal"):
		return "a core imports no shell"
	case from == "cmd/cairn" && to != app+"cli":
		return "main handles only signals and the exit status, and may import only the cli package"
	case path.Dir(from) == app+"cli" && path.Dir(to) == app+"cli" && path.Base(to) != "command" && path.Base(to) != "output":
		return "the commands of different nouns share only the packages command and output"
	}
	return ""
}

func TestImportRule(t *testing.T) {
	for _, c := range []struct {
		from, to string
		ok       bool
	}{
		{"chunk/store", "proto/wire", true},
		{"proto/wire", "internal/linux", false},
		{"internal/linux", "meta/state", false},
		{"nbd/server", "chunk/volume", true},
		{"chunk/gateway", "nbd/server", false},
		{"netplane/topology", "netplane", true},
		{"meta/state", "meta/server", false},
		{"chunk/disk", "chunk/mount", false},
		{"chaos/cluster", "chaos/check", true},
		{app + "cli/chaos", "chaos/fault", true},
		{app + "cli/volume", "chaos/fault", false},
		{app + "cli/volume", app + "cli/snapshot", false},
		{app + "cli/volume", app + "cli/command", true},
		{app + "daemon/host", app + "cli/output", false},
		{app + "admin/vmops", app + "admin/volumeops", true},
		{app + "admin/vmops", app + "admin/backupops", false},
		{app + "admin/vmops", app + "admin/admintest", false},
		{"cmd/cairn", "meta/client", false},
	} {
		if got := importProblem(c.from, c.to); (got == "") != c.ok {
			t.Errorf("%s → %s: %q, want ok=%v", c.from, c.to, got, c.ok)
		}
	}
}

func TestLayers(t *testing.T) {
	missing := slices.Concat(cores, coreParts, keys(importers))
	for _, p := range packages(t) {
		rel := p.rel()
		if rel == "." {
			continue // the root holds tests only; nothing can import it
		}
		missing = slices.DeleteFunc(missing, func(name string) bool { return name == rel || name == "chaos" && within(rel, name) })
		if forbiddenNames[p.Name] || forbiddenNames[path.Base(rel)] {
			t.Errorf("%s: the name %s does not describe a purpose; name the package after its subject", rel, p.Name)
		}
		for prefix := range orders {
			if strings.HasPrefix(rel, prefix) && place(prefix, rel) < 0 {
				t.Errorf("%s: add its folder to orders", rel)
			}
		}
		for _, imp := range p.Imports {
			if to, in := strings.CutPrefix(imp, modulePath+"/"); in {
				if why := importProblem(rel, to); why != "" {
					t.Errorf("%s imports %s: %s", rel, to, why)
				}
			}
		}
		checkComment(t, p)
	}
	if len(missing) > 0 {
		t.Errorf("the rules name packages that do not exist: %v", missing)
	}
}

// checkComment requires exactly one package comment in the package.
func checkComment(t *testing.T, p listed) {
	t.Helper()
	var comments []string
	for _, name := range p.GoFiles {
		f, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, name), nil, parser.ParseComments|parser.PackageClauseOnly)
		if err != nil {
			t.Errorf("%s: %v", p.rel(), err)
			continue
		}
		if f.Doc != nil && !ast.IsGenerated(f) {
			comments = append(comments, f.Doc.Text())
		}
	}
	if len(p.GoFiles) == 0 {
		return // a directory with tests only
	}
	if len(comments) != 1 {
		t.Errorf("%s: %d package comments, want exactly one", p.rel(), len(comments))
	}
}

func TestReasonsForDependencies(t *testing.T) {
	var mod struct {
		Require []struct {
			Path     string
			Indirect bool
		}
		Tool []struct{ Path string }
	}
	if err := json.Unmarshal(goTool(t, "mod", "edit", "-json"), &mod); err != nil {
		t.Fatal(err)
	}
	used := map[string]bool{}
	for _, r := range mod.Require {
		if !r.Indirect {
			used[r.Path] = true
		}
	}
	for _, tool := range mod.Tool {
		used[tool.Path] = true
	}
	for _, m := range keys(used) {
		if reasons[m] == "" {
			t.Errorf("%s has no written reason; add one to the table or drop the module", m)
		}
	}
	for _, m := range keys(reasons) {
		if !used[m] {
			t.Errorf("%s has a reason but is not in go.mod; drop the reason", m)
		}
	}
}

func TestFileSizes(t *testing.T) {
	sources(t, func(name string, src []byte) {
		fset := token.NewFileSet()
		f, err := parser.ParseFile(fset, name, src, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		if ast.IsGenerated(f) {
			return
		}
		if n := bytes.Count(src, []byte("\n")); n > fileMaxLines {
			t.Errorf("%s has %d lines, more than %d; split it by subject", name, n, fileMaxLines)
		}
		for _, d := range f.Decls {
			n := fset.Position(d.End()).Line - fset.Position(d.Pos()).Line + 1
			if fn, is := d.(*ast.FuncDecl); is && n > funcMaxLines {
				t.Errorf("%s of %s has %d lines, more than %d; split it", fn.Name, name, n, funcMaxLines)
			}
		}
	})
}

// Cluster machines must connect to each other directly. By default gRPC would use https_proxy,
// which is meant for external traffic.
func TestNoProxyBetweenMachines(t *testing.T) {
	sources(t, func(name string, src []byte) {
		fset := token.NewFileSet()
		f, err := parser.ParseFile(fset, name, src, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(f, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok || !ofGRPC(call, "NewClient", "Dial", "DialContext") {
				return true
			}
			for a := range ast.Preorder(call) { // the options may be appended to a slice
				if opt, ok := a.(*ast.CallExpr); ok && ofGRPC(opt, "WithNoProxy", "WithContextDialer") {
					return true
				}
			}
			t.Errorf("%s connects through the environment's proxy: pass grpc.WithNoProxy()", fset.Position(call.Pos()))
			return true
		})
	})
}

// ofGRPC reports whether call invokes one of the named functions of package grpc.
func ofGRPC(call *ast.CallExpr, names ...string) bool {
	sel, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return false
	}
	pkg, ok := sel.X.(*ast.Ident)
	return ok && pkg.Name == "grpc" && slices.Contains(names, sel.Sel.Name)
}

// sources calls f with every Go file of the tree.
func sources(t *testing.T, f func(name string, src []byte)) {
	t.Helper()
	err := filepath.WalkDir(".", func(name string, d os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && name != "." && strings.HasPrefix(d.Name(), ".") {
			return filepath.SkipDir
		}
		if d.IsDir() || !strings.HasSuffix(name, ".go") {
			return nil
		}
		src, err := os.ReadFile(name)
		if err == nil {
			f(name, src)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// packages lists every package of the module.
func packages(t *testing.T) []listed {
	t.Helper()
	dec := json.NewDecoder(bytes.NewReader(goTool(t, "list", "-e", "-json=ImportPath,Name,Dir,GoFiles,Imports", "./...")))
	var out []listed
	for {
		var p listed
		err := dec.Decode(&p)
		if errors.Is(err, io.EOF) {
			return out
		}
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, p)
	}
}

// goTool runs the go command at the root and returns its stdout.
func goTool(t *testing.T, args ...string) []byte {
	t.Helper()
	cmd := exec.Command("go", args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go %s: %v: %s", strings.Join(args, " "), err, stderr.String())
	}
	return out
}

func keys[V any](m map[string]V) []string {
	out := make([]string, 0, len(m))
	for k := range m {
		out = append(out, k)
	}
	sort.Strings(out)
	return out
}
