// This file reports credentials and certificates before they expire. The keys of machines never do.

package health

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	expiryWarning = 14 * 24 * time.Hour // for a credential, at most a quarter of its lifetime
	shortLived    = 24 * time.Hour      // a credential with at most this lifetime is meant to expire
)

// credentialHealth warns of the first credentials to expire. Those that are short-lived or belong to
// tenants are only mentioned, because they need no administrator.
func credentialHealth(keys *pb.Trust, now time.Time) (out []Finding) {
	ids := slices.DeleteFunc(slices.Clone(keys.GetKeys()), func(id *pb.Identity) bool {
		left := time.Unix(0, id.UntilUnixNs).Sub(now)
		return id.RemovedUnixNs != 0 || left <= 0 || left > expiryWarning || renewsItself(id)
	})
	slices.SortStableFunc(ids, func(a, b *pb.Identity) int { return cmp.Compare(a.UntilUnixNs, b.UntilUnixNs) })
	var others []string
	for _, id := range ids {
		name, lifetime := state.UserName(id.Name), time.Duration(id.UntilUnixNs-id.CreatedUnixNs)
		switch {
		case lifetime > shortLived && time.Unix(0, id.UntilUnixNs).Sub(now) > lifetime/4:
		case lifetime <= shortLived || !strings.HasPrefix(id.Name, state.UserKind) || len(out) == listed:
			others = append(others, name)
		default:
			f := Finding{Code: "credential-expiring", Severity: Warning, Subject: state.KeyID(id.Key), Means: "whoever uses it then loses access",
				What: fmt.Sprintf("credential %s of user %s expires at %s", state.KeyID(id.Key), name, units.Time(id.UntilUnixNs)),
				Next: fmt.Sprintf("log in again with a token from `cairn user add %s --role %s`", name, id.Role)}
			switch token := fmt.Sprintf("replace the API token with one from `cairn api token %s --role %s`", name, id.Role); id.Kind {
			case state.TokenKey:
				f.Next = token
			case state.NarrowedKey, "":
				f.Next += ", or " + token
			}
			if slices.ContainsFunc(ids, func(child *pb.Identity) bool { return bytes.Equal(child.Parent, id.Key) }) {
				f.Means += ", also with the API tokens that were created with it"
			}
			f.Next += "; once the old one is no longer needed, run `cairn user revoke " + f.Subject + "`"
			out = append(out, f)
		}
	}
	if slices.Sort(others); len(others) > 0 {
		out = append(out, Finding{Severity: Info, What: "credentials of these users expire soon: " + units.Some(slices.Compact(others)), Next: "`cairn user ls` lists them"})
	}
	return out
}

// renewsItself reports whether a key is replaced without an administrator, as that of a member of the
// group cairn is. Earlier releases recorded no kinds.
func renewsItself(id *pb.Identity) bool {
	if id.Kind == "" {
		return id.Role == "operator" && strings.Contains(id.Name, "@")
	}
	return id.Kind != state.LoginKey && id.Kind != state.TokenKey && id.Kind != state.NarrowedKey
}

// certificateHealth reports the configured HTTPS certificates. A node renews a self-signed one itself.
func certificateHealth(w *Cluster, now time.Time) (out []Finding) {
	for _, m := range w.Meta {
		left := time.Unix(0, m.CertificateUntilUnixNs).Sub(now)
		if m.CertificateUntilUnixNs == 0 || left > expiryWarning {
			continue
		}
		severity, verb := Warning, "expires"
		if left <= 0 {
			severity, verb = Critical, "expired"
		}
		out = append(out, Finding{Code: "certificate-expiring", Severity: severity, Subject: m.Name,
			What:  fmt.Sprintf("the HTTPS certificate of metadata node %s %s at %s", m.Name, verb, units.Time(m.CertificateUntilUnixNs)),
			Means: "browsers and API clients refuse an expired certificate", Next: "replace the files that http_cert and http_key name; the node needs no restart"})
	}
	return out
}
