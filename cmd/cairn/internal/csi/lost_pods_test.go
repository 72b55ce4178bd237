package csi

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
)

// Only a terminating pod is deleted, only if it has one of the driver's volumes, and only while its node
// is down and out of service.
func TestLostPods(t *testing.T) {
	node := func(name, taint, ready, driver string) string {
		return fmt.Sprintf(`{"metadata": {"name": %q}, "spec": {"taints": [{"key": %q}]}, "status": {"conditions": [{"type": "Ready", "status": %q}],
			"volumesAttached": [{"name": "kubernetes.io/csi/%s^7"}]}}`, name, taint, ready, driver)
	}
	pod := func(name, deleted, claim string) string {
		return fmt.Sprintf(`{"metadata": {"namespace": "ns", "name": %q, "uid": "id-%[1]s", "deletionGracePeriodSeconds": %s},
			"spec": {"volumes": [{"emptyDir": {}}, {"persistentVolumeClaim": {"claimName": "missing"}}, {"persistentVolumeClaim": {"claimName": %q}}]}}`, name, deleted, claim)
	}
	const terminating = "30"
	nodes := map[string]string{
		"lost":     node("lost", outOfServiceTaint, "Unknown", Name),
		"down":     node("down", "node.kubernetes.io/unreachable", "Unknown", Name),
		"ready":    node("ready", outOfServiceTaint, "True", Name),
		"foreign":  node("foreign", outOfServiceTaint, "Unknown", "other"),
		"returned": node("returned", "", "True", Name),
	}
	var mu sync.Mutex
	var deleted []string
	looks := map[string]int{}
	mux := http.NewServeMux()
	handle := func(pattern string, reply func(*http.Request) string) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			if text := reply(r); text != "" {
				_, _ = w.Write([]byte(text))
			} else {
				http.NotFound(w, r)
			}
		})
	}
	handle("GET /api/v1/nodes", func(*http.Request) string {
		changes := `{"object": ` + node("returned", outOfServiceTaint, "Unknown", Name) + "}" // out of date
		for _, n := range nodes {
			changes += `{"object": ` + n + "}"
		}
		return changes + `{"type": "ERROR", "object": {"kind": "Status", "status": "Failure"}}`
	})
	handle("GET /api/v1/nodes/{name}", func(r *http.Request) string { return nodes[r.PathValue("name")] })
	handle("GET /api/v1/pods", func(r *http.Request) string {
		name := strings.TrimPrefix(r.URL.Query().Get("fieldSelector"), "spec.nodeName=")
		pods := []string{pod("tolerant", "null", Name), pod("finalizing", "0", Name), pod("foreign", terminating, "other"), pod("replaced", terminating, Name)}
		if looks[name]++; looks[name] > 1 || name != "lost" { // it starts to terminate a moment after the taint
			pods = append(pods, pod("db-"+name, terminating, Name),
				strings.Replace(pod("job-"+name, terminating, "other"), `"emptyDir"`, `"name": "scratch", "ephemeral"`, 1))
		}
		return `{"items": [` + strings.Join(pods, ",") + "]}"
	})
	handle("GET /api/v1/namespaces/ns/persistentvolumeclaims/{name}", func(r *http.Request) string {
		volume := r.PathValue("name")
		switch volume {
		case "missing":
			return ""
		case "job-lost-scratch":
			volume = Name
		}
		return fmt.Sprintf(`{"spec": {"volumeName": %q}}`, volume)
	})
	handle("GET /api/v1/persistentvolumes/", func(r *http.Request) string {
		return fmt.Sprintf(`{"spec": {"csi": {"driver": %q}}}`, path.Base(r.URL.Path))
	})
	handle("DELETE /api/v1/namespaces/ns/pods/{name}", func(r *http.Request) string {
		name := r.PathValue("name")
		options := struct {
			GracePeriodSeconds int
			Preconditions      struct{ UID string }
		}{GracePeriodSeconds: -1}
		if err := json.NewDecoder(r.Body).Decode(&options); err != nil || options.GracePeriodSeconds != 0 || options.Preconditions.UID != "id-"+name {
			t.Errorf("%s is deleted with %+v, %v", name, options, err)
		}
		if name == "replaced" {
			return ""
		}
		deleted = append(deleted, name)
		return "{}"
	})

	l := &lostPods{api: kubernetesAPI(serviceAccount(t, mux)), log: slog.New(slog.DiscardHandler), every: time.Millisecond}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { l.run(ctx) })
	err := cluster.Poll(ctx, 10*time.Millisecond, time.Minute, "several rounds", func() (bool, error) {
		mu.Lock()
		defer mu.Unlock()
		return looks["lost"] > 3 && looks["returned"] > 1, nil
	})
	cancel()
	wg.Wait()
	mu.Lock()
	defer mu.Unlock()
	if got := slices.Compact(slices.Sorted(slices.Values(deleted))); err != nil || !slices.Equal(got, []string{"db-lost", "job-lost"}) {
		t.Errorf("deleted %v, %v", got, err)
	}
}
