// This file says which settings are harmless and which are secret. Support bundles and
// `cairn config check` both follow it.

package config

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// disclosure classifies the settings of one kind of file, by their dotted names. A new setting must
// be added to one of the lists (TestEverySettingIsClassified), and stays out of bundles until then.
type disclosure struct {
	harmless []string // a support bundle has their values
	private  []string // no secrets by design, but people may put one there
	secret   []string // `cairn config check` also warns if everyone can read them
}

var hostDisclosure = disclosure{
	harmless: strings.Fields(`
		name dir cluster meta data control nbd guard labels cpus memory
		join_token_file log_format metrics identity replace_after fill_percent memory_limit read_cache image_cache_size image_cache_dir
		store.path store.size store.thin store.class store.scrub store.scrub_period store.index_cache
		key.name key.file key.credential key.old_files
		nbd_mode nbd_owner nbd_group nbd_default
		nbd_tcp.listen nbd_tcp.cert nbd_tcp.ca nbd_tcp.client.name nbd_tcp.client.volumes nbd_tcp.client.read_only
		vm_disk vm_bandwidth networks cpu_percent memory_percent disk_percent bandwidth_percent
		qemu boot_dirs vm_uids vm_unfiltered require_vm_isolation bridges user_nics
		shutdown_migrate_timeout shutdown_guest_timeout
		network.topology network.node network.dscp
		audit_retention audit_max_size audit_forward
	`),
	private: []string{"key.wrap", "key.unwrap", "nbd_tcp.key"},
	secret:  []string{"join_token", "first_keys"},
}

var metaNodeDisclosure = disclosure{
	harmless: strings.Fields(`
		id dir cluster api raft peer.id peer.api peer.raft timeout_ms join tiebreaker
		http_url oidc.issuer oidc.client_id oidc.ca_file oidc.scopes oidc.user_claim oidc.groups_claim oidc.session_max
		oidc.group.name oidc.group.role oidc.group.tenant
		log_format metrics join_token_file identity audit_retention audit_max_size audit_forward
		http http_cert http_names http_session_idle
	`),
	private: []string{"oidc.client_secret_file", "http_key", "http_backups", "http_passphrase"},
	secret:  []string{"join_token", "first_keys"},
}

var topologyDisclosure = disclosure{
	harmless: strings.Fields(`
		protocol range node.name node.spine node.asn node.addrs
		cable.host cable.host_link cable.spine cable.spine_link cable.end.host cable.end.spine
		bfd.off bfd.interval_ms bfd.multiplier
	`),
	secret: []string{"cable.key"},
}

// removed replaces the value of a setting that is not harmless.
const removed = "(removed)"

// filtered is a configuration file that is reduced to its harmless settings.
type filtered struct {
	disclosure
	secrets map[string][]string // the values of the secret settings, by name
	unknown int                 // number of keys that are not classified
}

// table reduces a TOML table whose keys have a prefix. Unknown keys are left out with their names,
// which may be anything.
func (f *filtered) table(prefix string, in map[string]any) map[string]any {
	out := map[string]any{}
	for key, value := range in {
		name := prefix + strings.ToLower(key) // the decoder ignores case
		holds := func(setting string) bool { return strings.HasPrefix(setting, name+".") }
		switch {
		case strings.Contains(key, "."): // a quoted key only looks like a setting of a table
			f.unknown++
		case slices.Contains(f.harmless, name):
			out[key] = value
		case slices.Contains(f.private, name):
			out[key] = removed
		case slices.Contains(f.secret, name):
			if text, _ := value.(string); text != "" {
				f.secrets[name] = append(f.secrets[name], text)
				out[key] = removed
			}
		case slices.ContainsFunc(slices.Concat(f.harmless, f.private, f.secret), holds):
			out[key] = f.tables(name+".", value)
		default:
			f.unknown++
		}
	}
	return out
}

// tables reduces a table, or an array of tables in either of its notations.
func (f *filtered) tables(prefix string, value any) any {
	out := []map[string]any{}
	switch value := value.(type) {
	case map[string]any:
		return f.table(prefix, value)
	case []map[string]any:
		for _, t := range value {
			out = append(out, f.table(prefix, t))
		}
	case []any:
		for _, t := range value {
			t, _ := t.(map[string]any)
			out = append(out, f.table(prefix, t))
		}
	}
	return out
}

// filter reads a file and returns its harmless settings.
func (d disclosure) filter(path string) (*filtered, map[string]any, error) {
	var all map[string]any
	_, err := decodeFile(path, &all)
	f := &filtered{disclosure: d, secrets: map[string][]string{}}
	return f, f.table("", all), err
}

// exposed returns a warning if a file has secret settings and is world-readable.
func (d disclosure) exposed(path string) []string {
	f, _, _ := d.filter(path) // the caller has loaded the file, and reports what is wrong with it
	return exposed(path, slices.DeleteFunc(slices.Clone(d.secret), func(name string) bool { return f.secrets[name] == nil })...)
}

// Harmless returns the harmless settings of a configuration file as TOML, and the secrets in it.
// The error quotes nothing of the file.
func Harmless(path string) (text []byte, secrets []string, err error) {
	kind, err := KindOf(path)
	if err == nil { // a value of the wrong type may be anything
		_, err = decodeFile(path, reflect.New(reflect.TypeOf(kind.Settings)).Interface())
	}
	if err != nil {
		return nil, nil, status.Errorf(status.Of(err), "it cannot be read or parsed: `cairn config check %s` says why", ids.ShellWord(path))
	}
	f, settings, err := kind.disclosure.filter(path)
	if err != nil {
		return nil, nil, status.Errorf(status.Of(err), "it has changed while it was read")
	}
	if text, err = toml.Marshal(settings); f.unknown > 0 {
		text = append([]byte("# Unknown settings are left out: `cairn config check` names them.\n"), text...)
	}
	return text, slices.Concat(slices.Collect(maps.Values(f.secrets))...), err
}
