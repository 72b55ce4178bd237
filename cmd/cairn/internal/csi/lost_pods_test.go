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

func nodeJSON(name, taint, ready, driver string) string {
	return fmt.Sprintf(`{"metadata": {"name": %q}, "spec": {"taints": [{"key": %q}]}, "status": {"conditions": [{"type": "Ready", "status": %q}],
		"volumesAttached": [{"name": "kubernetes.io/csi/%s^7"}]}}`, name, taint, ready, driver)
}

func podJSON(name, deleted, claim string) string {
	return fmt.Sprintf(`{"metadata": {"namespace": "ns", "name": %q, "uid": "id-%[1]s", "deletionGracePeriodSeconds": %s},
		"spec": {"volumes": [{"emptyDir": {}}, {"persistentVolumeClaim": {"claimName": "missing"}}, {"persistentVolumeClaim": {"claimName": %q}}]}}`, name, deleted, claim)
}

// lostCluster is a Kubernetes API with nodes in every state, each with pods of every kind.
type lostCluster struct {
	mu      sync.Mutex
	deleted []string
	looks   map[string]int // at the pods, by node
}

func (c *lostCluster) handler(t *testing.T) http.Handler {
	const terminating = "30"
	nodes := map[string]string{
		"lost":     nodeJSON("lost", outOfServiceTaint, "Unknown", Name),
		"down":     nodeJSON("down", "node.kubernetes.io/unreachable", "Unknown", Name),
		"ready":    nodeJSON("ready", outOfServiceTaint, "True", Name),
		"foreign":  nodeJSON("foreign", outOfServiceTaint, "Unknown", "other"),
		"returned": nodeJSON("returned", "", "True", Name),
	}
	mux := http.NewServeMux()
	handle := func(pattern string, reply func(*http.Request) string) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if text := reply(r); text != "" {
				_, _ = w.Write([]byte(text))
			} else {
				http.NotFound(w, r)
			}
		})
	}
	handle("GET /api/v1/nodes", func(*http.Request) string {
		changes := `{"object": ` + nodeJSON("returned", outOfServiceTaint, "Unknown", Name) + "}" // out of date
		for _, n := range nodes {
			changes += `{"object": ` + n + "}"
		}
		return changes + `{"type": "ERROR", "object": {"kind": "Status", "status": "Failure"}}`
	})
	handle("GET /api/v1/nodes/{name}", func(r *http.Request) string { return nodes[r.PathValue("name")] })
	handle("GET /api/v1/pods", func(r *http.Request) string {
		name := strings.TrimPrefix(r.URL.Query().Get("fieldSelector"), "spec.nodeName=")
		pods := []string{podJSON("tolerant", "null", Name), podJSON("finalizing", "0", Name), podJSON("foreign", terminating, "other"), podJSON("replaced", terminating, Name)}
		if c.looks[name]++; c.looks[name] > 1 || name != "lost" { // it starts to terminate a moment after the taint
			pods = append(pods, podJSON("db-"+name, terminating, Name),
				strings.Replace(podJSON("job-"+name, terminating, "other"), `"emptyDir"`, `"name": "scratch", "ephemeral"`, 1))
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
		c.deleted = append(c.deleted, name)
		return "{}"
	})
	return mux
}

// Only a terminating pod is deleted, only if it has one of the driver's volumes, and only while its node
// is down and out of service.
func TestLostPods(t *testing.T) {
	c := &lostCluster{looks: map[string]int{}}
	l := &lostPods{api: kubernetesAPI(serviceAccount(t, c.handler(t))), log: slog.New(slog.DiscardHandler), every: time.Millisecond}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { l.run(ctx) })
	err := cluster.Poll(ctx, 10*time.Millisecond, time.Minute, "several rounds", func() (bool, error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.looks["lost"] > 3 && c.looks["returned"] > 1, nil
	})
	cancel()
	wg.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if got := slices.Compact(slices.Sorted(slices.Values(c.deleted))); err != nil || !slices.Equal(got, []string{"db-lost", "job-lost"}) {
		t.Errorf("deleted %v, %v", got, err)
	}
}
