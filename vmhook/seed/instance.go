// This file makes cloud-init apply a change, and nothing but that change.

package seed

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/cairnstore/cairn/internal/lazy"
)

// cloud-init applies a network configuration, keys and user data only when the instance ID is new.
// It then also replaces the SSH host keys, runs the user data again and locks the default user's
// password, and it never removes a key. So a changed seed has a new ID that says what has changed,
//
//	IDENTITY+USERDATA+KEYS+NETWORK
//
// and vendor data that compares it with the IDs that the guest has booted with. A seed that was never
// changed has only the identity.
type instance struct{ identity, userData, keys, network string }

const unchanged = "0"

var instanceID = lazy.Regexp(`^(\w[\w.-]*)(?:\+(\w+)\+(\w+)\+(\w+))?$`)

func parseInstance(id string) (i instance, ok bool) {
	m := instanceID().FindStringSubmatch(id)
	if m == nil {
		return i, false
	}
	return instance{m[1], cmp.Or(m[2], unchanged), cmp.Or(m[3], unchanged), cmp.Or(m[4], unchanged)}, true
}

func (i instance) changed() bool { return i != instance{i.identity, unchanged, unchanged, unchanged} }

func (i instance) String() string {
	if !i.changed() {
		return i.identity
	}
	return strings.Join([]string{i.identity, i.userData, i.keys, i.network}, "+")
}

// nextWord returns the word for new content. It depends on the last ID, so that a return to earlier
// content is a change too.
func nextWord(lastID string, content []byte) string {
	return fmt.Sprintf("%.4x", sha256.Sum256(append([]byte(lastID+"\x00"), content...)))
}

// apply returns the files of a seed after the change.
func (c Change) apply(had map[string][]byte) (map[string][]byte, error) {
	m, err := readMetaData(had["meta-data"])
	if err != nil {
		return nil, err
	}
	id, ok := parseInstance(m.Instance)
	if !ok {
		return nil, ErrForeign
	}
	files := maps.Clone(had)
	set := func(name string, content []byte, word *string) {
		if !bytes.Equal(content, had[name]) {
			files[name], *word = content, nextWord(m.Instance, content)
		}
	}
	if c.UserData != nil && !sameUserData(userData(*c.UserData), had["user-data"]) {
		set("user-data", userData(*c.UserData), &id.userData)
	}
	if c.Cards != nil {
		set("network-config", networkData(*c.Cards), &id.network)
	}
	if c.Keys != nil && (m.repaired || !slices.Equal(*c.Keys, m.Keys)) {
		m.setKeys(*c.Keys)
		id.keys = nextWord(m.Instance, m.encode())
	}
	if c.Identity != "" {
		id, m.Hostname = instance{c.Identity, unchanged, unchanged, unchanged}, cmp.Or(c.Hostname, m.Hostname)
	}
	if id.String() == m.Instance {
		return had, nil
	}
	m.Instance = id.String()
	files["meta-data"], files["vendor-data"] = m.encode(), vendorData(id, m.Removed, files["user-data"])
	maps.DeleteFunc(files, func(_ string, content []byte) bool { return len(content) == 0 })
	return files, nil
}

// setKeys replaces the keys, and remembers the last keysMax that were removed.
func (m *metaData) setKeys(keys []string) {
	now := blobsOf(keys)
	m.Removed = slices.DeleteFunc(append(m.Removed, blobsOf(m.Keys)...), func(blob string) bool { return slices.Contains(now, blob) })
	m.Keys, m.Removed = keys, m.Removed[max(0, len(m.Removed)-keysMax):]
}

// blobsOf returns the keys without their types, options and comments.
func blobsOf(keys []string) (blobs []string) {
	for _, line := range keys {
		if key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(line)); err == nil {
			blobs = append(blobs, base64.StdEncoding.EncodeToString(key.Marshal()))
		}
	}
	return blobs
}

// bootHook runs in the guest after the network is configured, and before cloud-init's modules. A module
// runs unless the instance has its file in sem.
const bootHook = `#cloud-boothook
#!/bin/sh
# Written by cairn: apply only what has changed in the seed since an earlier boot.
new='%s' identity='%s' userdata='%s' keys='%s'
removed='%s'
cd /var/lib/cloud/instances && [ ! -e "$new/sem/config_ssh" ] && mkdir -p "$new/sem" || exit 0
known= current=
for old in "$identity" "$identity"+*; do
	[ -e "$old/sem/config_ssh" ] || continue
	known=1 words=${old#"$identity"}
	words=${words:-+0+0+0}
	case $words in "+$userdata+$keys+"*) current=1 ;; esac
	case $words in "+$userdata+"*)
		for ran in "$old"/sem/config_*; do
			[ "${ran##*/}" = config_ssh ] || cp "$ran" "$new/sem/"
		done ;;
	esac
done
[ -z "$known" ] || printf '\nssh_deletekeys: false\n' >>/run/cloud-init/cloud.cfg
[ -z "$current" ] || exec touch "$new/sem/config_ssh"
for file in /root/.ssh/authorized_keys /home/*/.ssh/authorized_keys; do
	[ -f "$file" ] && [ ! -L "$file" ] || continue
	for key in $removed; do
		! grep -qF "$key" "$file" || sed -i "\\,$key,d" "$file"
	done
done
`

var base64Text = lazy.Regexp(`^[A-Za-z0-9+/]{32,}=*$`)

// vendorData returns the boot hook, or nothing if cloud-init does the right thing without it. A key that
// the user data names stays in the guest.
func vendorData(id instance, removed []string, user []byte) []byte {
	removed = slices.DeleteFunc(slices.Clone(removed), func(blob string) bool { return !base64Text().MatchString(blob) || bytes.Contains(user, []byte(blob)) })
	if !id.changed() && len(removed) == 0 {
		return nil
	}
	return fmt.Appendf(nil, bootHook, id, id.identity, id.userData, id.keys, strings.Join(removed, " "))
}
