package upgrade_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// testdata/released lists the interfaces that the latest release promises to scripts, one per line. That
// release has written the lists itself. Change or remove a line only together with an upgrade step in
// the release notes.
//
//	commands   every command with its flags, their defaults, and how many arguments it takes
//	json       every key of every -o json, with its type
//	config     every key of the configuration files, with its type
//	metrics    every metric
//	statuses   exit statuses of commands
//	http       every route of the HTTP API, with its parameters and the keys of its bodies
//	scenarios  what the files in scenarios/ mean, and the names of the built-in scenarios
//
// CAIRN_RELEASE=write adds what a new release has.
const released = "testdata/released"

var releasedTo = flag.String("released", released, "directory with the lists of released interfaces")

// promised checks that is contains every line of a released list.
func promised(t *testing.T, name string, is map[string]bool) {
	t.Helper()
	if os.Getenv("CAIRN_RELEASE") != "write" {
		for _, line := range missing(t, name, "", is) {
			t.Errorf("a release has this, and programs rely on it: %s: %s", name, line)
		}
		return
	}
	lines := slices.AppendSeq(missing(t, name, "", is), maps.Keys(is))
	slices.Sort(lines)
	if err := os.MkdirAll(*releasedTo, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(*releasedTo, name+".txt"), []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
}

// missing returns the lines of a released list that begin with prefix and are not in is.
func missing(t *testing.T, name, prefix string, is map[string]bool) (lines []string) {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(*releasedTo, name+".txt"))
	if err != nil && os.Getenv("CAIRN_RELEASE") != "write" {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		if line = strings.TrimSpace(line); strings.HasPrefix(line, prefix) && !is[line] {
			lines = append(lines, line)
		}
	}
	return lines
}

func TestReleasedCommands(t *testing.T) {
	t.Setenv("CAIRN_DIR", "")
	t.Setenv("CAIRN_META", "")
	is := map[string]bool{}
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		path := c.CommandPath()
		is[path] = true
		for _, a := range c.Aliases {
			is[path+" alias "+a] = true
		}
		var flags []string
		c.Flags().VisitAll(func(f *pflag.Flag) {
			asRoot := strings.Replace(f.DefValue, keyring.RunDir(), "/run/cairn", 1) // the pins have root's defaults
			is[fmt.Sprintf("%s --%s %q", path, f.Name, asRoot)] = true
			if f.Shorthand != "" {
				is[fmt.Sprintf("%s -%s is --%s", path, f.Shorthand, f.Name)] = true
			}
			if len(f.Annotations[cobra.BashCompOneRequiredFlag]) > 0 {
				flags = append(flags, f.Name)
			}
		})
		for _, f := range flags { // so that only the number of arguments is checked
			c.Flags().Lookup(f).Changed = true
		}
		for n := range 4 {
			if c.Args != nil && c.Args(c, slices.Repeat([]string{"x"}, n)) == nil {
				is[fmt.Sprintf("%s takes %d", path, n)] = true
			}
		}
		for _, s := range c.Commands() {
			walk(s)
		}
	}
	walk(cli.RootCommand())
	promised(t, "commands", is)
}

func TestReleasedConfiguration(t *testing.T) { promised(t, "config", testkit.ConfigKeys()) }

// The routes are taken from the OpenAPI document, which is generated from the handlers' types.
func TestReleasedHTTP(t *testing.T) {
	type object = map[string]any
	is := map[string]bool{}
	var describe func(path string, schema object)
	describe = func(path string, schema object) {
		if nullable, ok := schema["oneOf"].([]any); ok {
			schema = nullable[0].(object)
		}
		if ref, ok := schema["$ref"].(string); ok {
			is[path+" is "+filepath.Base(ref)] = true
			is[path+" object"] = true // an object without a name may get one
			return
		}
		is[fmt.Sprintf("%s %v", path, schema["type"])] = true
		values, _ := schema["enum"].([]any)
		for _, v := range values {
			is[strings.TrimSpace(fmt.Sprintf("%s may be %v", path, v))] = true // the value may be empty
		}
		for key, suffix := range map[string]string{"items": "[]", "additionalProperties": ".*"} {
			if of, ok := schema[key].(object); ok {
				describe(path+suffix, of)
			}
		}
		fields, _ := schema["properties"].(object)
		for name, of := range fields {
			describe(path+"."+name, of.(object))
		}
	}
	body := func(path string, b any) {
		contents, _ := b.(object)["content"].(object)
		for kind, content := range contents {
			schema, _ := content.(object)["schema"].(object)
			describe(path+" "+kind+":", schema)
		}
	}
	doc := api.Document()
	for path, methods := range doc["paths"].(object) {
		for method, o := range methods.(object) {
			op, route := o.(object), strings.ToUpper(method)+" "+path
			is[fmt.Sprintf("%s is called %s", route, op["operationId"])] = true
			params, _ := op["parameters"].([]any)
			for _, p := range params {
				p := p.(object)
				describe(fmt.Sprintf("%s %s %s", route, p["in"], p["name"]), p["schema"].(object))
			}
			if b := op["requestBody"]; b != nil {
				body(route+" takes", b)
			}
			for code, b := range op["responses"].(object) {
				body(route+" answers "+code, b)
			}
		}
	}
	for name, schema := range doc["components"].(object)["schemas"].(object) {
		describe(name, schema.(object))
	}
	promised(t, "http", is)
}

// Scenario files that were written for a release keep their meaning.
func TestReleasedScenarios(t *testing.T) {
	is := map[string]bool{}
	library, err := scenario.Library()
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range library {
		is["built in: "+s.Name] = true
	}
	dir := filepath.Join(released, "scenarios")
	files, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		text, err := os.ReadFile(filepath.Join(dir, f.Name()))
		if err != nil {
			t.Fatal(err)
		}
		s, err := scenario.Parse(f.Name(), string(text))
		if err == nil {
			_, err = s.Rounds()
		}
		if err != nil {
			t.Errorf("%s: %v", f.Name(), err)
			continue
		}
		add := func(format string, args ...any) { is[f.Name()+": "+fmt.Sprintf(format, args...)] = true }
		add("%d hosts, %d metadata nodes, %d bytes, %d replicas, encrypted %t", s.Hosts, s.Metas, s.Bytes, s.Copies, s.Encrypted)
		add("checks %v, needs %d operations and %d faults", s.Check, s.Ops, s.Faults)
		add("for %v, patience %v, plays %v, in turn %t, again %t, keeps %v", s.For, s.Patience, s.Play, s.InTurn, s.Again, s.Script.Keep)
		for _, l := range s.Loads {
			add("load %s at rate %d", l.Kind, l.Rate)
		}
		for i, r := range s.Script.Rules {
			add("fault %d: %s", i+1, r)
		}
	}
	promised(t, "scenarios", is)
}

// keys adds a line for each key of a JSON value.
func keys(path string, v any, is map[string]bool) {
	switch v := v.(type) {
	case map[string]any:
		for k, x := range v {
			if regexp.MustCompile(`[-0-9]`).MatchString(k) || slices.Contains([]string{".tags", ".labels", ".records", ".volumesLiveBytes"}, filepath.Ext(path)) {
				k = "*" // a user-defined name
			}
			keys(path+"."+k, x, is)
		}
	case []any:
		is[path+" list"] = true
		for _, x := range v {
			keys(path+"[]", x, is)
		}
	case nil:
	default:
		is[fmt.Sprintf("%s %T", path, v)] = true
	}
}

// A session of commands on a small cluster of daemons must still give the released JSON keys,
// metrics and exit statuses, including those of commands that fail.
func TestReleasedAnswers(t *testing.T) {
	m := testkit.NewMachines(t)
	for n := 1; n <= 3; n++ {
		m.Configure("meta.toml", n)
		m.Start(fmt.Sprintf("meta-%d", n))
	}
	key, image := filepath.Join(m.Dir, "volume.key"), filepath.Join(m.Dir, "image.raw")
	if r := testkit.Run(t, testkit.Binary(t), "config", "key", key); r.Status != 0 {
		t.Fatal(r.Err)
	}
	if err := os.WriteFile(image, []byte(strings.Repeat("data", 1<<18)), 0o600); err != nil {
		t.Fatal(err)
	}
	for n := 1; n <= 2; n++ {
		m.Configure("host.toml", n, fmt.Sprintf("[[key]]\nname = \"default\"\nfile = %q", key))
		m.Start(fmt.Sprintf("host-%d", n))
	}
	statuses, answers, metrics := map[string]bool{}, map[string]bool{}, map[string]bool{}
	repo := filepath.Join(m.Dir, "repo")
	var stores []struct{ ID string }
	if err := json.Unmarshal([]byte(m.OK("store", "ls", "-o", "json")), &stores); err != nil || len(stores) == 0 {
		t.Fatalf("stores: %v, %v", stores, err)
	}
	names := strings.NewReplacer("REPO", repo, "IMAGE", image, "STORE", stores[0].ID, "DIR", m.Dir)
	ask := func(line string) {
		r := m.Cairn(strings.Fields(names.Replace(line))...)
		statuses[fmt.Sprintf("%d %s", r.Status, line)] = true
		if strings.HasPrefix(line, "volume attach") && r.Status == 0 && !strings.HasSuffix(line, "-o json") {
			testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write 0 1M", "-c", "read 0 1M", "-c", "flush", r.Out)
		}
		if !strings.HasSuffix(line, "-o json") || r.Status != 0 {
			return
		}
		var v any
		if err := json.Unmarshal([]byte(r.Out), &v); err != nil {
			t.Errorf("%s: %v\n%s", line, err, r.Out)
		}
		keys(strings.TrimSuffix(line, " -o json")+":", v, answers)
	}
	session := strings.Split(strings.TrimSpace(releasedSession), "\n")
	for i, line := range session {
		if query.MatchString(line) && !slices.Contains(session[i+1:], line) {
			collect(t, "json", strings.TrimSuffix(line, " -o json")+":", answers, func() { ask(line) })
		} else {
			ask(line)
		}
	}
	collect(t, "metrics", "", metrics, func() {
		for n := 1; n <= 3; n++ { // only the leader exports some metrics
			m.Scrape(fmt.Sprintf("127.0.0.%d%s", n, m.Ports[":7102"]), metrics)
		}
		for n := 1; n <= 2; n++ {
			m.Scrape(fmt.Sprintf("127.0.0.%d%s", n, m.Ports[":7112"]), metrics)
		}
	})
	m.Stop("host-2", syscall.SIGTERM)
	ask("store dump DIR/host-2/store-1 -o json")
	ask("store verify DIR/host-2/store-1 -o json")
	if os.Getenv("CAIRN_RELEASE") == "write" {
		for _, list := range []map[string]bool{answers, metrics} {
			maps.DeleteFunc(list, func(line string, _ bool) bool { return incidental.MatchString(line) })
		}
	}
	promised(t, "statuses", statuses)
	promised(t, "json", answers)
	promised(t, "metrics", metrics)
}

// query matches the commands of the session that change nothing.
var query = regexp.MustCompile(`(^| )(ls|show|stats|map|df|status|events|top|why|explain|witnesses) (.* )?-o json$`)

// collect repeats ask until it has added the released lines with a prefix to is, because some values
// exist only after a host's next report.
func collect(t *testing.T, name, prefix string, is map[string]bool, ask func()) {
	t.Helper()
	ask()
	if lines := missing(t, name, prefix, is); len(lines) > 0 {
		testkit.Until(t, fmt.Sprintf("the released %s %q appear", name, lines), func() bool {
			ask()
			return len(missing(t, name, prefix, is)) == 0
		})
	}
}

// incidental matches what appears only on some machines, or at some moments.
var incidental = regexp.MustCompile(`\.(model|serial|via|withoutKvm|vmsTrouble|writeLatencyMs|drillBlocked) |\.platform\.|\.problems\[\]|\.evidence\[\]|^cairn_disk_info`)

const releasedSession = `
tenant set acme --logical 10G
tenant set acme
volume create v --size 256M --tenant acme --replicas 2 --tag who=anna
volume create w x --size 64M --replicas 2
volume create v --size 256M
volume create u --size nothing
volume create u --size 1G --replicas 9
volume set v --tag note=b --iops 5000 --burst 2s
volume attach v --host host-1
volume attach v --host host-2
volume attach w --host host-2
volume attach nothing
volume snapshot v --name monday -o json
volume snapshot nothing
volume clone v@monday c
volume backup v REPO
volume backup ls REPO -o json
volume backup show REPO v -o json
volume backup verify REPO -o json
volume restore REPO v r
volume create wants-three --size 64M
volume rename x y
volume rm y
volume rm nothing
volume ls -o json
volume ls --deleted -o json
volume show v -o json
volume show nothing -o json
volume snapshot ls v -o json
volume stats v -o json
volume diff v@monday -o json
volume map v -o json
vm create m --volume r --cpus 1 --memory 64M --label a=b
vm create n --volume nothing
vm ls -o json
vm show m -o json
vm start nothing
vm stop nothing
host ls -o json
host show host-1 -o json
host drain nothing
store ls -o json
store retire nothing
tenant ls -o json
df -o json
meta ls -o json
meta remove nothing
status -o json
status -o yaml
events -o json
place explain m -o json
place policy -o json
place rebalance --dry-run -o json
why --volume v -o json
device ls -o json
volume detach w
volume detach nothing
volume resize v --size 512M
volume resize v --size 1
volume undo-shrink v
volume flatten c
volume snapshot rm v@monday
volume snapshot rm v@nothing
volume rm c --now
volume purge nothing
vm rm m
fly
volume fly
--version
volume create e --size 64M --replicas 2 --encrypt -o json
volume attach e --host host-1 -o json
volume attach e --host host-1
volume attach e --host host-2 --armed -o json
volume detach e --host host-2
volume rekey e
volume rekey nothing
volume show e -o json
volume snapshot create e w --name both -o json
volume snapshot ls -o json
volume clone e@both f -o json
volume show f -o json
volume diff e@both e -o json
volume detach e --force
volume rollback e@both
volume rollback e@nothing
volume recover e -o json
volume rm f
volume undelete f
volume undelete nothing
image import base IMAGE --replicas 2
image ls -o json
image rm nothing
volume ls --all -o json
vm network set lan --bridge br0 --vlan 5 --subnet 10.0.5.0/24 --range 10.0.5.100-10.0.5.199 --gateway 10.0.5.1 --dns 10.0.5.1
vm network ls -o json
vm create g --volume r --cpus 1 --memory 64M
vm nic add g network=lan -o json
vm show g -o json
vm migrate nothing
vm rm g
vm network rm lan
user ls -o json
host here --config DIR/host-1.toml -o json
host witnesses -o json
store show STORE -o json
store verify STORE -o json
store show nothing
top --every 200ms -o json
top --chunks v -o json
why v -o json
net show -o json
route ls -o json
chaos ls -o json
meta backup DIR/metadata
version
version -o json
key ls -o json
key adopt nothing --host host-1
tenant set beta --logical 10G -o json
volume create t --size 64M --replicas 2 -o json
volume set t --tag a=b
volume resize t --size 128M -o json
volume attach t --host host-1
volume detach t
volume retention -o json
snapshot create t@one -o json
snapshot hold t@one
snapshot rm t@one
snapshot ls t -o json
snapshot release t@one
snapshot diff t@one -o json
snapshot clone t@one t2 -o json
snapshot rollback t@one
volume flatten t2
volume rename t2 t3
volume rm t3
volume undelete t3 -o json
volume import t4 IMAGE --replicas 2 -o json
image share base --tenant beta
image unshare base
repo add nas DIR/nas --hosts all --no-encrypt -o json
repo add nas DIR/other --hosts all --no-encrypt
repo set nas --hosts host-1,host-2 -o json
backup create t nas -o json
backup ls nas -o json
backup show nas t -o json
backup verify nas -o json
backup restore nas t t5 --replicas 2 -o json
backup restore nas nothing t6
repo sweep nas -o json
repo ls -o json
repo show nas -o json
repo show nothing
task show 1 -o json
task wait 1 -o json
task cancel 1
task show 9999
task ls --all -o json
vm create k --volume t3 --cpus 1 --memory 64M -o json
vm set k --cpus 2
vm snapshot create k@one -o json
vm snapshot ls -o json
vm rollback k@one -o json
vm rollback k@nothing
vm clone k@one k2 -o json
vm backup create k nas -o json
vm backup ls nas -o json
vm restore nas k k3 -o json
vm rm k2
vm undelete k2 -o json
vm undelete nothing
protect set daily --volume t --every 24h --keep last=2 --to nas --keep-backups last=2 -o json
protect run daily -o json
protect drill daily -o json
protect ls -o json
protect show daily -o json
protect pause daily -o json
protect resume daily -o json
protect show nothing
upgrade --exec false{machine} --dry-run --allow-pause -o json
upgrade rollback --exec false{machine} --dry-run
upgrade finish -o json
volume create t --size 128M --replicas 2 --if-not-exists -o json
volume rm nothing --if-exists -o json
backup restore nas t --into t5 -o json
notify add ops --smtp mail.example:587 --from cairn@example.com --to ops@example.com --paused -o json
notify set ops --severity critical -o json
notify ls -o json
notify rm ops
notify test nothing
standby ls -o json
standby promote nothing
host lost nothing --dry-run
audit --search nothing-like-this -o json`
