// This file reports credentials and certificates that expire. The keys of machines never do.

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
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	expiryWarning = 14 * 24 * time.Hour // for a credential, at most a quarter of its lifetime
	shortLived    = 7 * 24 * time.Hour  // a credential with at most this lifetime is meant to expire
	expiredShown  = 3 * 24 * time.Hour
)

// credentialHealth warns of the first credentials to expire. Those that are short-lived or belong to
// tenants are only mentioned, because they need no administrator.
func credentialHealth(keys *pb.Trust, now time.Time) (out []Finding) {
	identities := slices.DeleteFunc(slices.Clone(keys.GetKeys()), func(id *pb.Identity) bool {
		left := time.Unix(0, id.UntilUnixNs).Sub(now)
		revoked := id.RemovedUnixNs != 0 && id.RemovedUnixNs < id.UntilUnixNs // expiry removes it too
		return revoked || left < -expiredShown || left > expiryWarning || renewsItself(id)
	})
	slices.SortStableFunc(identities, func(a, b *pb.Identity) int { return cmp.Compare(a.UntilUnixNs, b.UntilUnixNs) })
	var others []string
	for _, id := range identities {
		name, lifetime := state.UserName(id.Name), time.Duration(id.UntilUnixNs-id.CreatedUnixNs)
		left, notice := time.Unix(0, id.UntilUnixNs).Sub(now), min(lifetime/4, expiryWarning)
		switch {
		case left > notice && lifetime > 24*time.Hour:
		case lifetime <= shortLived || !strings.HasPrefix(id.Name, state.UserKind) || len(out) == listed:
			if left > 0 {
				others = append(others, name)
			}
		case left <= 0 && hasSuccessor(keys, id, notice):
		default:
			f := Finding{Code: "credential-expiring", Severity: Warning, Subject: state.KeyID(id.Key), Means: "its clients then lose access",
				What: fmt.Sprintf("credential %s of user %s expires at %s", state.KeyID(id.Key), name, units.Time(id.UntilUnixNs)),
				Next: fmt.Sprintf("log in again with a token from `cairn user add %s --role %s`", ids.ShellWord(name), id.Role)}
			switch token := fmt.Sprintf("replace the API token with one from `cairn api token %s --role %s`", ids.ShellWord(name), id.Role); id.Kind {
			case state.TokenKey:
				f.Next = token
			case state.NarrowedKey, "":
				f.Next += ", or " + token
			}
			if slices.ContainsFunc(identities, func(child *pb.Identity) bool { return bytes.Equal(child.Parent, id.Key) }) {
				f.Means += ", also with the API tokens that were created with it"
			}
			if left > 0 {
				f.Next += "; once the old one is no longer needed, run `cairn user revoke " + f.Subject + "`"
			} else {
				f.What, f.Means = strings.Replace(f.What, " expires at ", " expired at ", 1), "its clients have lost access"
				f.Next += "; if nobody needs it, this finding ends within 3 days"
				f.Affected = []string{"user " + name}
			}
			out = append(out, f)
		}
	}
	if slices.Sort(others); len(others) > 0 {
		out = append(out, Finding{Severity: Info, What: "credentials of these users expire soon: " + units.Some(slices.Compact(others)), Next: "`cairn user ls` lists them"})
	}
	return out
}

// hasSuccessor reports whether the user has got a like credential since the warning about old began.
func hasSuccessor(keys *pb.Trust, old *pb.Identity, notice time.Duration) bool {
	return slices.ContainsFunc(keys.Keys, func(id *pb.Identity) bool {
		return id.Name == old.Name && (id.Kind == old.Kind || old.Kind == "") && id.RemovedUnixNs == 0 &&
			id.CreatedUnixNs >= old.UntilUnixNs-int64(notice) && (id.UntilUnixNs == 0 || id.UntilUnixNs > old.UntilUnixNs)
	})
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
		out = append(out, Finding{Code: "certificate-expiring", Severity: severity, Source: "meta/" + m.Name,
			What:  fmt.Sprintf("the HTTPS certificate of metadata node %s %s at %s", m.Name, verb, units.Time(m.CertificateUntilUnixNs)),
			Means: "browsers and API clients refuse an expired certificate", Next: "replace the files that http_cert and http_key name with a matching pair; the node needs no restart"})
	}
	return out
}
