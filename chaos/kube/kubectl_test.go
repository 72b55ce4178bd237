package kube

import (
	"fmt"
	"strings"
)

func (r rig) tryKubectl(args ...string) (string, error) {
	return r.try("", append([]string{r.program("kubectl")}, args...)...)
}

func (r rig) kubectl(args ...string) string {
	r.t.Helper()
	out, err := r.tryKubectl(args...)
	r.check(err)
	return out
}

// apply creates or updates the objects of a manifest.
func (r rig) apply(manifest string) {
	r.t.Helper()
	_, err := r.try(manifest, r.program("kubectl"), "apply", "--server-side", "-f", "-")
	r.check(err)
}

// field returns part of an object, such as pvc/db, selected by a JSONPath template.
func (r rig) field(object, path string) string {
	r.t.Helper()
	return r.kubectl("get", object, "-o", "jsonpath="+path)
}

// awaitField waits until an object exists and the field has the given value.
func (r rig) awaitField(object, path, want string) {
	r.t.Helper()
	r.await(fmt.Sprintf("%s has %s = %s", object, path, want), func() error {
		_, err := r.tryKubectl("wait", object, "--timeout=30s", "--for=jsonpath="+path+"="+want)
		return err
	})
}

// awaitNone waits until there are no objects of the given kinds, such as "pv,pvc".
func (r rig) awaitNone(kinds string) {
	r.t.Helper()
	r.await("there are no "+kinds, func() error {
		out, err := r.tryKubectl("get", kinds, "-o", "name")
		if out != "" {
			return fmt.Errorf("there are %s", strings.Fields(out))
		}
		return err
	})
}

// patch changes the spec of an object.
func (r rig) patch(object, spec string) {
	r.t.Helper()
	r.kubectl("patch", object, "--type=merge", "-p", `{"spec": `+spec+`}`)
}

// persistentVolume waits until a claim is bound, and returns its volume as pv/NAME.
func (r rig) persistentVolume(claim string) string {
	r.t.Helper()
	r.awaitField("pvc/"+claim, "{.status.phase}", "Bound")
	return "pv/" + r.field("pvc/"+claim, "{.spec.volumeName}")
}
