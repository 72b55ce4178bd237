package seed

import (
	"fmt"
	"slices"
)

// Differences names what the seed in img has other than s: the host name, the keys or the user data.
// It skips those that s leaves empty, and never quotes user data, which may be secret.
func (s Seed) Differences(img []byte) (found []string) {
	files := map[string][]byte{}
	extents, err := extentsOf(img)
	for _, e := range extents {
		files[e.name] = e.in(img)
	}
	m, metaErr := readMetaData(files["meta-data"])
	if err != nil || metaErr != nil {
		return []string{"cairn has not made its cloud-init seed"}
	}
	if s.Hostname != "" && s.Hostname != m.Hostname {
		found = append(found, fmt.Sprintf("host name is %s, not %s", m.Hostname, s.Hostname))
	}
	if len(s.Keys) > 0 && !slices.Equal(s.Keys, m.Keys) {
		found = append(found, "the SSH keys differ")
	}
	if len(s.UserData) > 0 && !sameUserData(userData(s.UserData), files["user-data"]) {
		found = append(found, "the user data differs")
	}
	return found
}
