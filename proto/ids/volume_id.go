package ids

import (
	"regexp"
	"strconv"
)

var volumeID = regexp.MustCompile(`^id:(\d+)(?:\.([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}))?$`)

// ParseVolumeID parses id:N, or id:N.CLUSTER, which refers to volume N only in the cluster with
// that random ID.
func ParseVolumeID(s string) (id uint64, cluster string, ok bool) {
	m := volumeID.FindStringSubmatch(s)
	if m == nil {
		return 0, "", false
	}
	id, err := strconv.ParseUint(m[1], 10, 64)
	return id, m[2], err == nil
}
