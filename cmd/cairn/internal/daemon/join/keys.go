// This file gives a joining host the cluster's encryption keys.

package join

import (
	"cmp"
	"context"
	"crypto/hmac"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// fetchWait is the timeout for fetching a key from one host.
const fetchWait = 10 * time.Second

// fetchedKey is a key's file and its old files, as a host has sent them.
type fetchedKey struct {
	from  string
	files [][]byte
}

func (m *Machine) keyFile(name string) string {
	if name == vault.Default {
		return m.configFile("volume.key")
	}
	return m.configFile("volume-" + url.PathEscape(name) + ".key")
}

func (m *Machine) hasKey(name, fingerprint string) bool {
	got, err := (&vault.Key{Name: name, File: m.keyFile(name)}).Fingerprint()
	return err == nil && got == fingerprint
}

// fetchKeys fetches the keys that a token permits. The token identifies the metadata nodes, whose
// trust list identifies the hosts; the permit then proves that a key is the one that was meant.
func (m *Machine) fetchKeys(ctx context.Context, c *client.Client, t *pb.Ticket, host string, hosts *pb.QueryReply) (map[string]fetchedKey, error) {
	keys := map[string]fetchedKey{}
	for _, p := range t.Permits {
		err := clusterops.WithKeyHolder(ctx, hosts, p.Key, fetchWait, func(ctx context.Context, h *pb.Host) error {
			rep, err := client.CallHost(ctx, c, h, pb.HostControlClient.FetchKey, p)
			if err != nil {
				return err
			}
			if len(rep.Files) == 0 || !hmac.Equal(p.Mac, vault.PermitMAC(rep.Files[0], p.Key, p.Host, p.UntilUnix)) {
				return status.Errorf(status.Corrupt, "host %s sent another key than the token's", h.Name)
			}
			keys[p.Key] = fetchedKey{h.Name, rep.Files}
			return nil
		})
		if err != nil && (ctx.Err() != nil || !m.hasKey(p.Key, state.FingerprintsOf(hosts)[p.Key])) {
			return nil, fmt.Errorf("cannot fetch the encryption key %s (%w): run the command again when a host has it, "+
				"or with a new token from `cairn host token --for %s`", p.Key, err, host)
		}
	}
	return keys, nil
}

// settleKeys writes the fetched keys, keeps key files that are the cluster's, and tells the user
// about the keys that are still missing. It returns the [[key]] sections.
func (m *Machine) settleKeys(cluster state.Fingerprints, fetched map[string]fetchedKey) (keys []vault.Key, err error) {
	if !m.hasKey(vault.Default, cluster[vault.Default]) {
		if err := m.rename(m.keyFile(vault.Default)); err != nil {
			return nil, err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(cluster)) {
		k, want := vault.Key{Name: name, File: m.keyFile(name)}, cluster[name]
		switch got, ok := fetched[name]; {
		case ok:
			if err := m.writeKey(&k, got.files); err != nil {
				return nil, err
			}
			m.Say("fetched the encryption key %s (fingerprint %s) from %s", name, want, got.from)
		case m.hasKey(name, want):
			m.Say("%s is the cluster's encryption key (fingerprint %s)", k.File, want)
		case name == vault.Default && want != vault.ServiceFingerprint: // the running host picks the file up
			m.Say("this host cannot serve encrypted volumes until it has the cluster's key (fingerprint %s): copy %s from another host to the same "+
				"path here, with `scp -p`. No restart is needed, and `cairn key ls` shows the result", cmp.Or(want, "not chosen yet"), k.File)
		default:
			m.Say("the cluster has an encryption key %q: to serve its volumes here, copy its [[key]] section from another host's host.toml, with its file", name)
			continue
		}
		keys = append(keys, k)
	}
	return keys, nil
}

func (m *Machine) writeKey(k *vault.Key, files [][]byte) error {
	for i, content := range files {
		path := k.File
		if i > 0 {
			path = fmt.Sprintf("%s.old-%d", k.File, i)
			k.OldFiles = append(k.OldFiles, path)
		}
		if err := m.writeFile(path, content); err != nil {
			return err
		}
	}
	return nil
}
