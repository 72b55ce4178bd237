package kube

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
)

// deleteAll deletes a scenario's objects, and checks that nothing is left of them in Kubernetes, in
// cairn or on the nodes.
func (r rig) deleteAll() {
	r.t.Helper()
	r.kubectl("delete", "--all", "--wait=false", "statefulset,pod,volumesnapshot,pvc")
	r.awaitNone("pod,volumesnapshot,pvc,volumesnapshotcontent,volumeattachment,pv")
	r.await("cairn has no volumes", r.purge)
	r.awaitEmpty("snapshot", "ls")

	for _, n := range nodes {
		r.await(n.name+" has no devices and mounts", func() error {
			out, err := r.tryOn(n, `find /sys/devices/virtual/block -maxdepth 3 -name pid -o -name backing_file
				grep -e nbd -e kubernetes.io.csi /proc/mounts || true`)
			if out != "" {
				return fmt.Errorf("it has %s", out)
			}
			return err
		})
	}
}

// purge ends the day for which deleted claims are kept, and with it what they need of their sources.
// It returns nil if there were no volumes.
func (r rig) purge() (err error) {
	var live, deleted []volume
	r.query(&live, "volume", "ls")
	r.query(&deleted, "volume", "ls", "--deleted")
	for _, v := range deleted {
		if !strings.HasPrefix(v.Tags["csi-name"], "pvc-") && v.Name != staticVolume {
			r.t.Fatalf("the deleted volume %s with the tags %v was not a claim's", v.Name, v.Tags)
		}
		_, failed := r.try("", r.cairnLine("volume", "purge", v.ref())...)
		err = cmp.Or(err, failed)
	}
	if all := append(live, deleted...); len(all) > 0 {
		return errors.Join(err, fmt.Errorf("it has %d volumes and %d deleted ones, such as %+v", len(live), len(deleted), all[0]))
	}
	return nil
}

// awaitEmpty waits until a cairn command lists nothing.
func (r rig) awaitEmpty(args ...string) {
	r.t.Helper()
	r.await("`cairn "+strings.Join(args, " ")+"` lists nothing", func() error {
		var list []any
		if err := r.tryQuery(&list, args...); err != nil || len(list) == 0 {
			return err
		}
		return fmt.Errorf("it lists %d, such as %v", len(list), list[0])
	})
}

// describe logs the state of both clusters, for a failure.
func (r rig) describe() {
	kubectl := r.program("kubectl")
	for _, line := range [][]string{
		{kubectl, "get", "-A", "-o", "wide", "node,pod,pvc,volumeattachment"},
		{kubectl, "events", "-A", "--types=Warning"},
		r.cairnLine("volume", "ls"),
	} {
		out, err := r.try("", line...)
		if err != nil {
			out = err.Error()
		}
		r.t.Logf("%s\n%s", strings.Join(line[1:], " "), out[max(0, len(out)-8<<10):])
	}
}
