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

const testKit = "cmd/cairn/internal/testkit"

// Size limits for hand-written Go files and functions. Generated files are exempt.
const (
	fileMaxLines = 700
	funcMaxLines = 80
)

// layers maps each package's path inside the module to its layer. A package
// may import lower layers only. "chaos/*" stands for one level below chaos.
var layers = map[string]int{
	"cmd/cairn":                          11,
	"cmd/cairn/e2e/*":                    11,
	"cmd/cairn/internal/testkit":         9,
	"cmd/cairn/internal/cli":             10,
	"cmd/cairn/internal/cli/*":           9,
	"cmd/cairn/internal/cli/command":     8,
	"cmd/cairn/internal/daemon/local":    7,
	"cmd/cairn/internal/daemon/join":     7,
	"cmd/cairn/internal/daemon/host":     6,
	"cmd/cairn/internal/daemon/device":   6,
	"cmd/cairn/internal/csi":             7,
	"cmd/cairn/internal/daemon/metanode": 6,
	"cmd/cairn/internal/api":             6,
	"cmd/cairn/internal/monitor/support": 6,
	"cmd/cairn/internal/idp":             5,
	"cmd/cairn/internal/daemon/config":   4,
	"cmd/cairn/internal/admin":           5,
	"chaos/sim/*":                        5,
	"chaos/internal/*":                   5,
	"chaos/kube/*":                       5,
	"chaos/*":                            5,
	"cmd/packaging":                      5,
	"cmd/packaging/pack":                 5,
	"cmd/proxmox":                        5,
	"cmd/cinder":                         5,

	"cmd/cairn/internal/daemon/peers":   4,
	"cmd/cairn/internal/readonly":       4,
	"cmd/cairn/internal/monitor/notify": 4,
	"cmd/cairn/internal/rescue":         4,

	"cmd/cairn/internal/daemon/notifier": 5,

	"chunk/internal/signature":  0,
	"chunk/internal/imagecache": 3,
	"vmhook/internal/kvmprobe":  2,

	"chunk/gateway":    4,
	"meta/server":      4,
	"placement/driver": 4,
	"vmhook/agent":     4,
	"vmhook/guard":     4,
	"vmhook/keeper":    4,
	"vmhook/libvirt":   4,
	"netplane/agent":   4,
	"nbd/kernel":       4,

	"cmd/cairn/internal/monitor/health": 3,
	"cmd/cairn/internal/daemon/metrics": 3,
	"cmd/cairn/internal/daemon/drive":   3,
	"cmd/cairn/internal/daemon/closer":  3,
	"cmd/cairn/internal/build":          3,
	"meta/leader":                       3,
	"meta/client":                       3,
	"meta/internal/differential":        3,
	"meta/grantor":                      3,
	"chunk/server":                      3,
	"chunk/mount":                       3,
	"chunk/client":                      3,
	"chunk/backup":                      3,
	"chunk/image":                       3,
	"chunk/gc":                          3,
	"chunk/survey":                      3,
	"nbd/server":                        3,
	"nbd/vhost":                         3,
	"netplane/bird":                     3,
	"nbd/client":                        3,
	"netplane/internal/kernel":          3,
	"vmhook/machine":                    3,
	"vmhook/internal/nic":               3,

	"meta/state":           2,
	"meta/fence":           2,
	"chunk/store":          2,
	"chunk/volume":         2,
	"nbd":                  2,
	"placement":            2,
	"vmhook/internal/qga":  2,
	"vmhook/qmp":           2,
	"vmhook/internal/dhcp": 2,
	"vmhook/seed":          2,
	"netplane":             2,
	"netplane/topology":    2,

	"cmd/cairn/internal/cli/output":      1,
	"cmd/cairn/internal/monitor/history": 1,
	"cmd/cairn/internal/console":         1,
	"cmd/cairn/internal/api/apitest":     0,
	"cmd/cairn/internal/etag":            1,
	"cmd/cairn/internal/units":           1,
	"cmd/cairn/internal/request":         2,
	"cmd/cairn/internal/prompt":          1,
	"cmd/cairn/internal/cli/manual":      2,
	"chunk/disk":                         1,
	"meta/access":                        1,
	"meta/audit":                         1,
	"meta/policy":                        1,
	"chunk/copier":                       1,
	"chunk/qos":                          1,
	"chunk/cipher":                       1,
	"chunk/vault":                        1,
	"chunk/stream":                       1,
	"nbd/internal/socket":                1,
	"netplane/gate":                      1,
	"netplane/link":                      1,
	"vmhook/cage":                        1,
	"vmhook/kvm":                         1,
	"vmhook/platform":                    1,

	"internal/fifo":             0,
	"proto/ids":                 0,
	"internal/latency":          0,
	"internal/linux":            0,
	"internal/loop":             0,
	"meta/internal/badgercheck": 0,
	"proto/wire":                0,
	"internal/retry":            0,
	"proto/runset":              0,
	"internal/share":            0,
	"internal/sizes":            0,
	"proto/status":              0,
	"internal/systemd":          0,
	"internal/text":             0,
	"internal/together":         0,
	"netplane/keyring":          0,
	"proto/pb":                  0,
	"internal/allowance":        0,
	"docs/samples":              0,
	"chunk/blockcache":          0,
	"chunk/internal/buffers":    0,
	"meta/cpuspec":              0,
	"meta/risk":                 0,
	"meta/restores":             0,
	"proto/reason":              0,
	"proto/behalf":              0,
	"internal/backlog":          0,
	"netplane/signon":           0,
	"netplane/resolve":          0,
	"chaos/rig/s3lab":           0,
	"chaos/rig/smtptest":        0,
	"cmd/runner":                0,
	"chaos/rig/release":         0,
	"chaos/rig/machines":        0,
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
	"go.yaml.in/yaml/v3":                          "finds the mistakes for which cloud-init would ignore user data, and reads a seed's meta-data",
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
	"gopkg.in/ini.v1":                             "reads AWS's profiles, as minio-go does, for the settings that minio-go ignores: endpoint and region",
	"github.com/vbauerster/mpb/v8":                "progress bars that work on a terminal and in a log",
	"github.com/vishvananda/netlink":              "routes, links and addresses by netlink without calling ip(8)",
	"github.com/vishvananda/netns":                "network namespaces for the storage network's tests and labs",
	"github.com/wneessen/go-mail":                 "encodes and sends notification mail; net/smtp is frozen, and has neither MIME nor the LOGIN mechanism",
	"github.com/emersion/go-smtp":                 "an SMTP server that is independent of the client; imported only by tests",
	"github.com/emersion/go-sasl":                 "the authentication of that server",
	"github.com/spf13/pflag":                      "the flag set of cobra, named where commands share flags",
	"go.etcd.io/bbolt":                            "error values that distinguish a damaged Raft log file from a locked one",
	"golang.org/x/crypto":                         "Argon2id for deriving keys from passphrases, and the SSH key format; neither is in the standard library",
	"golang.org/x/sys":                            "system calls the standard library lacks: fallocate, RWF_NOWAIT, O_DIRECT, flock",
	"golang.org/x/term":                           "raw terminal mode for the guest console, and terminal detection",
	"golang.org/x/text":                           "streaming decoder for UTF-16 files saved on Windows, and Unicode normalization of passphrases",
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

// layerOf returns a package's layer, or false if the table does not list the package.
func layerOf(rel string) (int, bool) {
	if f, ok := layers[rel]; ok {
		return f, true
	}
	f, ok := layers[path.Dir(rel)+"/*"]
	return f, ok
}

func top(rel string) string { return strings.SplitN(rel, "/", 2)[0] }

// importProblem returns the reason why from may not import to, or "" if it may.
func importProblem(from, to string) string {
	if top(to) == "chaos" && top(from) != "chaos" && from != "cmd/cairn/internal/cli/chaos" && from != "cmd/cairn/internal/cli/bench" && from != testKit {
		return "only the chaos and bench commands, the test kit and chaos itself may import chaos"
	}
	if to == testKit {
		return "only tests may import the test kit"
	}
	if from == "cmd/cairn" && to != "cmd/cairn/internal/cli" {
		return "main handles only signals and the exit status, and may import only the cli package"
	}
	if top(from) == "chaos" && top(to) == "chaos" {
		return ""
	}
	ff, ok1 := layerOf(from)
	ft, ok2 := layerOf(to)
	if !ok1 || !ok2 {
		return "" // TestLayers reports unlisted packages separately
	}
	if ft < ff {
		return ""
	}
	if ff == 0 && ft == 0 {
		return "" // layer 0 packages may import each other: wire frames use ids and error kinds
	}
	if ft == ff && strings.HasPrefix(from, to+"/") {
		return ""
	}
	return fmt.Sprintf("layer %d imports layer %d; a package may import only lower layers", ff, ft)
}

func TestImportRule(t *testing.T) {
	for _, c := range []struct {
		from, to string
		ok       bool
	}{
		{"chunk/store", "proto/wire", true},
		{"proto/wire", "proto/ids", true},
		{"chunk/store", "chunk/volume", false},
		{"netplane/topology", "netplane", true},
		{"netplane", "netplane/topology", false},
		{"meta/state", "meta/server", false},
		{"chaos/cluster", "chaos/check", true},
		{"chunk/gateway", "chaos/check", false},
		{"cmd/cairn/internal/cli/chaos", "chaos/fault", true},
		{"cmd/cairn/internal/cli/volume", "chaos/fault", false},
		{"cmd/cairn/internal/cli/volume", "cmd/cairn/internal/cli/snapshot", false},
		{"cmd/cairn", "meta/client", false},
	} {
		if got := importProblem(c.from, c.to); (got == "") != c.ok {
			t.Errorf("%s → %s: %q, want ok=%v", c.from, c.to, got, c.ok)
		}
	}
}

func TestLayers(t *testing.T) {
	for _, p := range packages(t) {
		rel := p.rel()
		if rel == "." {
			continue // the root holds tests only; nothing can import it
		}
		if forbiddenNames[p.Name] || forbiddenNames[path.Base(rel)] {
			t.Errorf("%s: the name %s does not describe a purpose; name the package after its subject", rel, p.Name)
		}
		if _, ok := layerOf(rel); !ok {
			t.Errorf("%s: this package has no layer; add it to the layers table", rel)
			continue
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
}

// importCycle returns the imports that form a cycle of any length between top-level directories, or
// none if there is no cycle. Each import is {from, to}.
func importCycle(imports [][2]string) [][2]string {
	for {
		imported, importing := map[string]bool{}, map[string]bool{}
		for _, i := range imports {
			importing[top(i[0])], imported[top(i[1])] = true, true
		}
		n := len(imports)
		imports = slices.DeleteFunc(imports, func(i [2]string) bool {
			from, to := top(i[0]), top(i[1])
			return from == to || !imported[from] || !importing[to] // no way back to from
		})
		if len(imports) == n {
			return imports
		}
	}
}

func TestImportCycle(t *testing.T) {
	down, up, aside := [2]string{"nbd/server", "chunk/volume"}, [2]string{"chunk/gateway", "nbd/server"}, [2]string{"nbd", "proto/ids"}
	for _, c := range []struct{ imports, want [][2]string }{
		{[][2]string{down, aside, {"nbd/server", "nbd"}}, nil},
		{[][2]string{down, aside, up, {"cmd/cairn", "nbd"}}, [][2]string{down, up}},
		{[][2]string{{"a/x", "b/x"}, {"b/y", "c/x"}, {"c/y", "a/y"}}, [][2]string{{"a/x", "b/x"}, {"b/y", "c/x"}, {"c/y", "a/y"}}},
	} {
		if got := importCycle(slices.Clone(c.imports)); !slices.Equal(got, c.want) {
			t.Errorf("%v: the cycle is %v, want %v", c.imports, got, c.want)
		}
	}
}

// Top-level directories must not import each other in a cycle. Tests are exempt.
func TestTopLevelDirectoriesHaveNoImportCycle(t *testing.T) {
	var imports [][2]string
	for _, p := range packages(t) {
		for _, imp := range p.Imports {
			if to, in := strings.CutPrefix(imp, modulePath+"/"); in {
				imports = append(imports, [2]string{p.rel(), to})
			}
		}
	}
	var edges []string
	for _, i := range importCycle(imports) {
		edges = append(edges, fmt.Sprintf("%s → %s: %s imports %s", top(i[0]), top(i[1]), i[0], i[1]))
	}
	if slices.Sort(edges); len(edges) > 0 {
		t.Errorf("import cycle between top-level directories:\n\t%s", strings.Join(edges, "\n\t"))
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
