// This file serves lists of machines in the format of Prometheus's HTTP service discovery.

package metrics

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
)

// Discover returns the metrics address of each machine by name, or "" if it has none.
type Discover func(context.Context) (map[string]string, error)

// Discovery is a list that is served as /discovery/NAME.
type Discovery struct {
	Name string
	List Discover
}

// ServeHTTP implements http.Handler.
func (d Discovery) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	machines, err := d.List(r.Context())
	if err != nil { // Prometheus keeps its last list
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	groups := []map[string]any{}
	for _, name := range slices.Sorted(maps.Keys(machines)) {
		if addr := machines[name]; addr != "" {
			groups = append(groups, map[string]any{"targets": []string{addr}, "labels": map[string]string{"__meta_cairn_name": name}})
		}
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(groups) // fails only if the client has gone
}
