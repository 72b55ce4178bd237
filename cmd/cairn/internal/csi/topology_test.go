package csi

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/device"
	"github.com/cairnstore/cairn/proto/pb"
)

// locatedService is the device service of a machine with a host that has no zone of its own.
type locatedService struct {
	pb.UnimplementedDeviceControlServer
	host string
}

func (locatedService) ListDevices(context.Context, *pb.ListDevicesRequest) (*pb.ListDevicesReply, error) {
	return &pb.ListDevicesReply{Cluster: "garage"}, nil
}

func (s locatedService) Locate(_ context.Context, r *pb.LocateRequest) (*pb.LocateReply, error) {
	return &pb.LocateReply{Host: s.host, Zone: r.Zone}, nil
}

// nodeAPI serves the node "worker" with a status, and returns the directory of a service account.
func nodeAPI(t *testing.T, code int, labels map[string]string) string {
	return serviceAccount(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/api/v1/nodes/worker" || r.Header.Get("Authorization") != "Bearer secret" {
			t.Errorf("request for %s with %v", r.URL, r.Header)
		}
		w.WriteHeader(code)
		if err := json.NewEncoder(w).Encode(map[string]any{"metadata": map[string]any{"labels": labels}}); err != nil {
			t.Error(err)
		}
	}))
}

// serviceAccount serves a Kubernetes API, and returns the directory of a service account for it.
func serviceAccount(t *testing.T, h http.Handler) string {
	api := httptest.NewTLSServer(h)
	t.Cleanup(api.Close)
	host, port, err := net.SplitHostPort(api.Listener.Addr().String())
	t.Setenv("KUBERNETES_SERVICE_HOST", host)
	t.Setenv("KUBERNETES_SERVICE_PORT", port)
	dir := t.TempDir()
	err = errors.Join(err, os.WriteFile(filepath.Join(dir, "token"), []byte("secret"), 0o600),
		os.WriteFile(filepath.Join(dir, "ca.crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: api.Certificate().Raw}), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestNodeTopology(t *testing.T) {
	type labels = map[string]string
	all := func(host, zone string) labels { return labels{topologyKey: "garage", hostKey: host, zoneKey: zone} }
	for name, c := range map[string]struct {
		service   locatedService
		code      int
		has, want labels
	}{
		"host":      {locatedService{host: "h1"}, 200, labels{kubernetesZone: "a"}, all("h1", "a")},
		"no host":   {locatedService{}, 200, labels{}, all("none", "none")},
		"odd name":  {locatedService{host: "h1-"}, 200, labels{}, all("none", "none")},
		"changed":   {locatedService{host: "h1"}, 200, labels{kubernetesZone: "b", hostKey: "none", zoneKey: "a"}, all("none", "a")},
		"forbidden": {locatedService{host: "h1"}, 403, nil, labels{topologyKey: "garage"}},
		"API down":  {locatedService{host: "h1"}, 503, nil, nil},
	} {
		t.Run(name, func(t *testing.T) {
			d := &driver{cfg: Config{Node: "worker", Device: t.TempDir(), Log: slog.New(slog.DiscardHandler)}}
			l, err := net.Listen("unix", device.ControlSocket(d.cfg.Device))
			if err != nil {
				t.Fatal(err)
			}
			srv := grpc.NewServer()
			pb.RegisterDeviceControlServer(srv, c.service)
			go func() { _ = srv.Serve(l) }()
			defer srv.Stop()
			got, err := d.segments(t.Context(), nodeAPI(t, c.code, c.has))
			if !maps.Equal(got, c.want) || (err != nil) != (c.want == nil) {
				t.Errorf("got %v, %v; want %v", got, err, c.want)
			}
		})
	}
}

// Whatever the first pod's node, a volume can fail over to any other.
func TestVolumeIsAccessibleFromAllNodes(t *testing.T) {
	d := &driver{id: "garage"}
	for _, asked := range []map[string]string{{topologyKey: "garage", hostKey: "h1", zoneKey: "a"}, {zoneKey: "a"}, {topologyKey: "other"}} {
		got, err := d.accessible(t.Context(), &csi.TopologyRequirement{Requisite: []*csi.Topology{{Segments: asked}}})
		if asked[topologyKey] == "other" {
			if err == nil {
				t.Errorf("a node of another cluster gets %v", got)
			}
		} else if err != nil || len(got) != 1 || !maps.Equal(got[0].Segments, map[string]string{topologyKey: "garage"}) {
			t.Errorf("%v: got %v, %v", asked, got, err)
		}
	}
}
