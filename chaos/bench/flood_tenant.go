// This file is the tenant of the flood benchmark.

package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// What the tenant tries to have at one time. The figures for HTTP apply to each node, and exceed the
// tenant's shares.
const (
	floodUsers    = 4
	floodVolumes  = 32
	floodRequests = 140
	floodStreams  = 40
	floodSilent   = 600 // connections that send nothing
	floodCalls    = 16  // of each user, in gRPC
	floodWatches  = 128 // likewise

	floodRetry = time.Second // after a refusal, as its Retry-After header asks
)

type httpOperation struct{ id, method, path string }

// flooder calls every operation of the HTTP API on every node, and the metadata service and the hosts
// directly, as fast as they answer.
type flooder struct {
	nodes, addrs []string // of the consoles and of the metadata service
	tokens       []string
	keys         []*keyring.Ring // the same credentials
	operations   []httpOperation
	dialer       net.Dialer // the tenant has a loopback address of its own

	answered, refused, calls atomic.Int64
	flooded                  time.Duration
}

func newVolumeBody(name string) string { return fmt.Sprintf(`{"name":%q,"sizeBytes":1048576}`, name) }

func newFlooder(ctx context.Context, c *cluster.Cluster, nodes []string) (_ *flooder, err error) {
	f := &flooder{nodes: nodes, dialer: net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}}
	if _, err := c.Cairn(ctx, "tenant", "set", "flood", "--logical", "1T"); err != nil {
		return nil, err
	}
	for i := range floodVolumes + 1 { // the last is for gRPC, and is never removed
		if _, err := c.Cairn(ctx, "volume", "create", fmt.Sprint("flood.v", i), "--size", "1M", "--tenant", "flood"); err != nil {
			return nil, err
		}
	}
	for i := range floodUsers {
		token, err := c.Cairn(ctx, "api", "token", fmt.Sprint("user", i), "--tenant", "flood")
		if err != nil {
			return nil, err
		}
		f.tokens = append(f.tokens, strings.TrimSpace(token))
	}
	if f.addrs, err = c.MetaAddrs(ctx); err != nil {
		return nil, err
	}
	return f, errors.Join(f.loadKeys(ctx), f.listOperations(ctx))
}

func (f *flooder) loadKeys(ctx context.Context) error {
	admin := metaclient.New(metaclient.Config{Addrs: f.addrs})
	rep, err := admin.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Cluster{Cluster: true}, Trust: 1})
	if err = errors.Join(err, admin.Close()); err != nil {
		return err
	}
	for _, token := range f.tokens {
		keys, err := keyring.OfPortable(token)
		if err == nil {
			err = keys.Update(access.ListFor("flood", rep.Trust))
		}
		if err != nil {
			return err
		}
		f.keys = append(f.keys, keys)
	}
	return nil
}

// listOperations reads the operations from the OpenAPI document, so that none is left out.
func (f *flooder) listOperations(ctx context.Context) error {
	var document struct {
		Paths map[string]map[string]struct{ OperationID string }
	}
	_, text, err := httpCall(ctx, &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}, "GET", f.nodes[0], "/openapi.json", "")
	if err == nil {
		err = json.Unmarshal(text, &document)
	}
	f.operations = []httpOperation{{"openapi", "GET", "/openapi.json"}}
	for path, methods := range document.Paths {
		for method, o := range methods {
			if o.OperationID != "changes" { // it has workers of its own
				f.operations = append(f.operations, httpOperation{o.OperationID, strings.ToUpper(method), path})
			}
		}
	}
	return err
}

// httpCall makes a request to the API, with headers given as names and values.
func httpCall(ctx context.Context, client *http.Client, method, node, path, body string, headers ...string) (code int, answer []byte, err error) {
	req, err := http.NewRequestWithContext(ctx, method, node+"/api/v1"+path, strings.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	res, err := client.Do(req)
	if err != nil {
		return 0, nil, err
	}
	answer, err = io.ReadAll(res.Body)
	return res.StatusCode, answer, errors.Join(err, res.Body.Close())
}

// during floods the cluster while measure runs.
func (f *flooder) during(ctx context.Context, measure func() error) (err error) {
	ctx, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	repeat := func(workers int, step func() (ok bool)) {
		for range workers {
			wg.Go(func() {
				for ctx.Err() == nil {
					if !step() {
						_ = linux.Sleep(ctx, floodRetry) // the loop sees that ctx has ended
					}
				}
			})
		}
	}
	began := time.Now()
	client := &http.Client{Transport: &http.Transport{DialContext: f.dialer.DialContext, MaxIdleConnsPerHost: floodRequests}}
	defer client.CloseIdleConnections()
	for _, node := range f.nodes {
		repeat(floodStreams, func() bool { return f.request(ctx, client, node, httpOperation{"changes", "GET", "/changes"}) })
		repeat(floodRequests, func() bool { return f.request(ctx, client, node, f.operations[rand.IntN(len(f.operations))]) })
		wg.Go(func() { f.holdSilently(ctx, node) })
	}
	for _, keys := range f.keys {
		meta := metaclient.New(metaclient.Config{Addrs: f.addrs, Keys: keys})
		defer func() { err = errors.Join(err, meta.Close()) }()
		repeat(floodWatches, func() bool { return meta.Watch(ctx, 0, func(*pb.WatchReply) error { return nil }) == nil })
		repeat(floodCalls, func() bool { return f.call(ctx, meta) })
	}
	err = measure()
	stop()
	f.flooded += time.Since(began)
	wg.Wait()
	return err
}

var pathParameters = regexp.MustCompile(`\{\w+\}`)

// request runs an operation on one of the tenant's volumes. Operations on other objects, and those
// that need more arguments, are answered with errors.
func (f *flooder) request(ctx context.Context, client *http.Client, node string, o httpOperation) (ok bool) {
	volume, token := fmt.Sprint("flood.v", rand.IntN(floodVolumes)), f.tokens[rand.IntN(len(f.tokens))]
	path := strings.NewReplacer("{snapshot}", "s", "{part}", "console", "{id}", "1").Replace(o.path)
	body := map[string]string{
		"createVolume": newVolumeBody(volume),
		"takeSnapshot": fmt.Sprintf(`{"volumes":[%q],"name":"s"}`, volume),
		"login":        fmt.Sprintf(`{"token":%q}`, token),
	}[o.id]
	code, _, err := httpCall(ctx, client, o.method, node, pathParameters.ReplaceAllString(path, volume), body, "Authorization", "Bearer "+token)
	switch {
	case err != nil:
		return false
	case code == http.StatusServiceUnavailable:
		f.refused.Add(1)
		return false
	}
	f.answered.Add(1)
	return true
}

// holdSilently opens connections to a node, and sends nothing until ctx ends.
func (f *flooder) holdSilently(ctx context.Context, node string) {
	for range floodSilent {
		if c, err := f.dialer.DialContext(ctx, "tcp", strings.TrimPrefix(node, "http://")); err == nil {
			context.AfterFunc(ctx, func() { _ = c.Close() }) // nothing was written
		}
	}
}

// call lists the volumes, changes one, or asks a host.
func (f *flooder) call(ctx context.Context, meta *metaclient.Client) (ok bool) {
	var err error
	switch rand.IntN(3) {
	case 0:
		_, err = meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}})
	case 1:
		op := &pb.UpdateVolume{Volume: fmt.Sprint("flood.v", floodVolumes), SetTags: map[string]string{"n": fmt.Sprint(rand.Int())}}
		_, err = meta.Do(ctx, &pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: op}})
	default:
		var hosts []*pb.HostState
		if hosts, err = meta.Hosts(ctx); len(hosts) > 0 {
			_, err = metaclient.CallHost(ctx, meta, hosts[rand.IntN(len(hosts))].Host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
		}
	}
	if err == nil {
		f.calls.Add(1)
	}
	return err == nil
}
