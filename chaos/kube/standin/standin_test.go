package main

import (
	"cmp"
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// world is a driver and an API server. Both report what changes something, in one sequence.
type world struct {
	csi.UnimplementedIdentityServer
	csi.UnimplementedControllerServer
	t        *testing.T
	socket   string
	driver   *grpc.Server
	requests chan string
	events   map[string]chan string // by resource
	failures atomic.Int32           // calls of the driver that are still to fail
	lease    atomic.Value
}

func newWorld(t *testing.T) *world {
	accountDir, startTimeout = t.TempDir(), time.Minute
	w := &world{t: t, socket: filepath.Join(accountDir, "csi"), driver: grpc.NewServer(), requests: make(chan string, 100),
		events: map[string]chan string{"volumeattachments": make(chan string, 10), "persistentvolumes": make(chan string, 10)}}
	listener, err := net.Listen("unix", w.socket)
	must(t, err)
	csi.RegisterIdentityServer(w.driver, w)
	csi.RegisterControllerServer(w.driver, w)
	go w.driver.Serve(listener)
	t.Cleanup(w.driver.Stop)
	server := httptest.NewTLSServer(w)
	t.Cleanup(server.Close)
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	for name, content := range map[string]string{"ca.crt": string(ca), "token": "secret", "namespace": "ns"} {
		must(t, os.WriteFile(filepath.Join(accountDir, name), []byte(content), 0o600))
	}
	host, port, err := net.SplitHostPort(server.Listener.Addr().String())
	must(t, err)
	t.Setenv("KUBERNETES_SERVICE_HOST", host)
	t.Setenv("KUBERNETES_SERVICE_PORT", port)
	t.Setenv("POD_NAMESPACE", "")
	return w
}

// start runs a stand-in until the test ends, and returns a function that waits for its result.
func (w *world) start(name string, args ...string) func() error {
	ended := make(chan error, 1)
	go func() { ended <- run(w.t.Context(), name, append(args, "--csi-address="+w.socket)...) }()
	wait := sync.OnceValue(func() error { return <-ended })
	w.t.Cleanup(func() { wait() })
	return wait
}

// expect requires that the next requests start with these texts.
func (w *world) expect(want ...string) {
	w.t.Helper()
	for _, prefix := range want {
		select {
		case got := <-w.requests:
			if !strings.HasPrefix(got, prefix) {
				w.t.Fatalf("got  %s\nwant %s", got, prefix)
			}
		case <-time.After(time.Minute):
			w.t.Fatalf("no request %s", prefix)
		}
	}
}

func (w *world) ServeHTTP(out http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	switch resource := path.Base(r.URL.Path); {
	case err != nil || r.Header.Get("Authorization") != "Bearer secret":
		out.WriteHeader(http.StatusUnauthorized)
	case strings.Contains(r.URL.Path, "/namespaces/ns/leases"):
		if r.Method != http.MethodGet {
			w.lease.Store(string(body))
		} else if w.lease.Load() == nil {
			out.WriteHeader(http.StatusNotFound)
		}
		fmt.Fprint(out, w.lease.Load())
	case r.Method == http.MethodPatch:
		w.requests <- fmt.Sprintf("%s %s %s", strings.TrimPrefix(r.Header.Get("Content-Type"), "application/"), resource, body)
		fmt.Fprint(out, "{}")
	case r.URL.Query().Has("watch"):
		for r.Context().Err() == nil {
			out.(http.Flusher).Flush()
			select {
			case event := <-w.events[resource]:
				fmt.Fprint(out, event)
			case <-r.Context().Done():
			}
		}
	default:
		fmt.Fprintf(out, `{"items":[%s]}`, map[string]string{
			"csinodes":          `{"metadata":{"name":"n1"},"spec":{"drivers":[{"name":"other","nodeID":"x"},{"name":"a.b","nodeID":"id1"}]}}`,
			"persistentvolumes": volume(`"finalizers":["protection"]`),
		}[resource])
	}
}

func volume(metadata string) string {
	return `{"metadata":{"name":"pv",` + metadata + `},"spec":{"accessModes":["ReadWriteOnce"],"csi":{"volumeHandle":"7","fsType":"xfs"}}}`
}

func attachment(node, metadata, status string) string {
	return fmt.Sprintf(`{"metadata":{"name":"va",%s},"spec":{"attacher":"a.b","nodeName":%q,"source":{"persistentVolumeName":"pv"}},"status":{%s}}`,
		cmp.Or(metadata, `"uid":"1"`), node, status)
}

func (w *world) send(resource, kind, object string) {
	w.events[resource] <- fmt.Sprintf(`{"type":%q,"object":%s}`, kind, object)
}

func (w *world) called(call ...any) error {
	w.requests <- fmt.Sprintln(call...)
	if w.failures.Add(-1) >= 0 {
		return status.Error(codes.NotFound, "planted")
	}
	return nil
}

func (w *world) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{Ready: wrapperspb.Bool(w.failures.Load() <= 0)}, nil
}

func (w *world) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: "a.b"}, nil
}

func (w *world) GetPluginCapabilities(context.Context, *csi.GetPluginCapabilitiesRequest) (*csi.GetPluginCapabilitiesResponse, error) {
	service := &csi.PluginCapability_Service{Type: csi.PluginCapability_Service_CONTROLLER_SERVICE}
	return &csi.GetPluginCapabilitiesResponse{Capabilities: []*csi.PluginCapability{{Type: &csi.PluginCapability_Service_{Service: service}}}}, nil
}

func (w *world) ControllerGetCapabilities(context.Context, *csi.ControllerGetCapabilitiesRequest) (*csi.ControllerGetCapabilitiesResponse, error) {
	answer := &csi.ControllerGetCapabilitiesResponse{}
	for _, name := range []string{"PUBLISH_UNPUBLISH_VOLUME", "LIST_VOLUMES", "LIST_VOLUMES_PUBLISHED_NODES"} {
		rpc := &csi.ControllerServiceCapability_RPC{Type: csi.ControllerServiceCapability_RPC_Type(csi.ControllerServiceCapability_RPC_Type_value[name])}
		answer.Capabilities = append(answer.Capabilities, &csi.ControllerServiceCapability{Type: &csi.ControllerServiceCapability_Rpc{Rpc: rpc}})
	}
	return answer, nil
}

func (w *world) ListVolumes(context.Context, *csi.ListVolumesRequest) (*csi.ListVolumesResponse, error) {
	return &csi.ListVolumesResponse{}, nil
}

func (w *world) ControllerPublishVolume(_ context.Context, r *csi.ControllerPublishVolumeRequest) (*csi.ControllerPublishVolumeResponse, error) {
	return &csi.ControllerPublishVolumeResponse{PublishContext: map[string]string{"k": "v"}},
		w.called("publish", r.VolumeId, r.NodeId, r.VolumeCapability.AccessMode.Mode, r.VolumeCapability.GetMount().GetFsType())
}

func (w *world) ControllerUnpublishVolume(_ context.Context, r *csi.ControllerUnpublishVolumeRequest) (*csi.ControllerUnpublishVolumeResponse, error) {
	return &csi.ControllerUnpublishVolumeResponse{}, w.called("unpublish", r.VolumeId, r.NodeId)
}

const (
	finalized       = `"annotations":{"csi.alpha.kubernetes.io/node-id":"id1"},"finalizers":["external-attacher/a-b"]`
	deleted         = `"deletionTimestamp":"2026-01-01T00:00:00Z",`
	volumeFinalizer = `json-patch+json pv [{"op":"add","path":"/metadata/finalizers/-","value":"external-attacher/a-b"}]`
	publish         = "publish 7 id1 SINGLE_NODE_WRITER xfs"
	attached        = `merge-patch+json status {"status":{"attachError":null,"attached":true,"attachmentMetadata":{"k":"v"}}}`
)

func TestAttacherOrderOfRequests(t *testing.T) {
	w := newWorld(t)
	w.start("csi-attacher", "--leader-election", "--retry-interval-start=1ms", "--kube-api-qps=1000", "--reconcile-sync=1h")
	w.send("volumeattachments", "ADDED", attachment("n1", "", ""))
	w.expect(volumeFinalizer, `merge-patch+json va {"metadata":{`+finalized+`}}`, publish, attached)
	if w.lease.Load() == nil {
		t.Error("the attacher works without a lease")
	}

	// The node is gone, so the annotation supplies its id.
	w.failures.Store(1)
	w.send("persistentvolumes", "MODIFIED", volume(deleted+`"finalizers":["protection","external-attacher/a-b"]`))
	gone := attachment("n2", deleted+finalized, "")
	w.send("volumeattachments", "MODIFIED", gone)
	w.expect("unpublish 7 id1", `merge-patch+json status {"status":{"detachError":{"message":"rpc error: code = NotFound`,
		"unpublish 7 id1", `merge-patch+json va {"metadata":{"finalizers":[]}}`, `merge-patch+json status {"status":{"attached":false`)
	w.send("volumeattachments", "DELETED", gone)
	w.expect(`json-patch+json pv [{"op":"test","path":"/metadata/finalizers/1","value":"external-attacher/a-b"},{"op":"remove"`)
}

func TestAttacherRepublishesAndExitsWithoutDriver(t *testing.T) {
	w := newWorld(t)
	wait := w.start("csi-attacher", "--reconcile-sync=20ms", "--kube-api-qps=1000")
	w.send("volumeattachments", "ADDED", attachment("n1", finalized, `"attached":true`))
	w.expect(volumeFinalizer, publish, attached)
	w.driver.Stop()
	if err := wait(); !errors.Is(err, errConnectionLost) {
		t.Errorf("after the driver's exit: %v", err)
	}
}

func TestElectionWaitsForExpiry(t *testing.T) {
	newWorld(t)
	candidate := func(name string) *election {
		e := &election{duration: time.Hour, deadline: time.Minute, period: time.Second}
		must(t, e.prepare("lease", 1000, 10))
		e.candidate = name
		return e
	}
	a, b := candidate("a"), candidate("b")
	must(t, a.try(t.Context()))
	if err := b.try(t.Context()); err != errTaken {
		t.Fatalf("while another leads: %v", err)
	}
	must(t, candidate("a").try(t.Context())) // a restarted container need not wait
	b.seenAt = b.seenAt.Add(-time.Hour)
	if err := b.try(t.Context()); err != errTaken {
		t.Fatalf("after a renewal: %v", err)
	}
	b.seenAt = b.seenAt.Add(-time.Hour)
	must(t, b.try(t.Context()))
	if s := b.seen.Spec; s.Holder != "b" || s.Transitions != 1 {
		t.Errorf("after the expiry: %+v", s)
	}
}

func TestRegistrarAnswersKubelet(t *testing.T) {
	w := newWorld(t)
	wait := w.start("csi-node-driver-registrar", "--timeout=1m", "--plugin-registration-path="+accountDir, "--kubelet-registration-path=/k")
	conn, err := connect(t.Context(), filepath.Join(accountDir, "a.b-reg.sock"), time.Minute, nil)
	must(t, err)
	defer conn.Close()
	var info emptypb.Empty
	must(t, conn.Invoke(t.Context(), "/"+registration+"/GetInfo", &emptypb.Empty{}, &info))
	if got := string(info.ProtoReflect().GetUnknown()); got != "\x0a\x09CSIPlugin\x12\x03a.b\x1a\x02/k\x22\x051.0.0" {
		t.Errorf("the plugin's description is %q", got)
	}
	notify := "/" + registration + "/NotifyRegistrationStatus"
	must(t, conn.Invoke(t.Context(), notify, wrapperspb.Bool(true), &info))
	conn.Invoke(t.Context(), notify, wrapperspb.Bool(false), &info) // it may exit before it answers
	if err := wait(); err == nil || !strings.Contains(err.Error(), "refused") {
		t.Errorf("after a refusal: %v", err)
	}
}

func TestLivenessFollowsProbe(t *testing.T) {
	w := newWorld(t)
	free, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	must(t, free.Close())
	w.start("livenessprobe", "--probe-timeout=1m", "--http-endpoint="+free.Addr().String())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for failures, want := range []int{http.StatusOK, http.StatusInternalServerError} {
		w.failures.Store(int32(failures))
		url := "http://" + free.Addr().String() + "/healthz"
		answer, err := http.Get(url)
		for err != nil && sleep(ctx, 10*time.Millisecond) {
			answer, err = http.Get(url)
		}
		must(t, err)
		must(t, answer.Body.Close())
		if answer.StatusCode != want {
			t.Errorf("got %s, want %d", answer.Status, want)
		}
	}
}

func TestUnknownArgumentsAreRefused(t *testing.T) {
	for name := range programs {
		for _, arg := range []string{"--leader-elect", "word"} {
			if err := run(t.Context(), name, arg); err == nil || !strings.Contains(err.Error(), arg[1:]) {
				t.Errorf("%s %s: %v", name, arg, err)
			}
		}
	}
}
