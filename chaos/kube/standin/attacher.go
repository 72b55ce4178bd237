package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// attacher turns VolumeAttachments into calls of ControllerPublishVolume and ControllerUnpublishVolume.
type attacher struct {
	timeout, retryFirst, retryLast, reconcileEvery time.Duration
	workers                                        int
	defaultFSType                                  string

	api          *api
	controller   csi.ControllerClient
	driver       string
	finalizer    string
	capabilities map[csi.ControllerServiceCapability_RPC_Type]bool

	attachments, volumes, nodes *cache
	forced                      sync.Map // names of attachments whose status contradicts the driver
}

func attacherFlags(flags *flag.FlagSet) func(context.Context, string) error {
	a, e := &attacher{}, &election{}
	flags.DurationVar(&a.timeout, "timeout", 15*time.Second, "limit for a call")
	flags.DurationVar(&a.retryFirst, "retry-interval-start", time.Second, "delay after the first failure")
	flags.DurationVar(&a.retryLast, "retry-interval-max", 5*time.Minute, "longest delay after a failure")
	flags.DurationVar(&a.reconcileEvery, "reconcile-sync", time.Minute, "interval of ListVolumes")
	flags.IntVar(&a.workers, "worker-threads", 10, "concurrent calls")
	flags.StringVar(&a.defaultFSType, "default-fstype", "", "file system of a volume that names none")
	qps := flags.Float64("kube-api-qps", 5, "API requests a second")
	burst := flags.Int("kube-api-burst", 10, "API requests at once")
	address := flags.String("http-endpoint", "", "address of /healthz/leader-election")
	elect := flags.Bool("leader-election", false, "work only while holding a lease")
	flags.StringVar(&e.namespace, "leader-election-namespace", "", "namespace of the lease; by default the pod's")
	flags.DurationVar(&e.duration, "leader-election-lease-duration", 15*time.Second, "how long a candidate waits for a silent leader")
	flags.DurationVar(&e.deadline, "leader-election-renew-deadline", 10*time.Second, "how long the leader tries to renew")
	flags.DurationVar(&e.period, "leader-election-retry-period", 5*time.Second, "interval of tries")
	return func(ctx context.Context, socket string) (err error) {
		if a.workers < 1 || *qps <= 0 {
			return errors.New("--worker-threads and --kube-api-qps must be positive")
		}
		if a.api, err = newAPI(*qps, *burst); err != nil {
			return err
		}
		ctx, fail := context.WithCancelCause(ctx)
		defer fail(nil)
		conn, err := connect(ctx, socket, connectTimeout, fail)
		if err != nil {
			return err
		}
		defer conn.Close()
		if err := a.meetDriver(ctx, conn); err != nil {
			return err
		}
		if *elect {
			if err := e.prepare("external-attacher-leader-"+a.driver, *qps, *burst); err != nil {
				return err
			}
			// A leader that cannot renew its lease exits, so a running process is healthy.
			if err := serveHealth(ctx, *address, "/healthz/leader-election", context.Context.Err); err != nil {
				return err
			}
			if err := e.acquire(ctx); err != nil {
				return err
			}
			go func() { fail(e.hold(ctx)) }()
		}
		a.run(ctx)
		return context.Cause(ctx)
	}
}

// prepare completes what the flags set. The election has its own client, and so its own rate limit.
func (e *election) prepare(name string, qps float64, burst int) error {
	if e.period <= 0 || e.deadline <= e.period*6/5 || e.duration <= e.deadline {
		return errors.New("the lease's duration must exceed the renew deadline, and that 1.2 retry periods")
	}
	namespace, unread := os.ReadFile(filepath.Join(accountDir, "namespace"))
	host, unnamed := os.Hostname()
	e.namespace = cmp.Or(e.namespace, os.Getenv("POD_NAMESPACE"), string(namespace))
	e.name, e.candidate = dashed(name), dashed(host)
	var err error
	e.api, err = newAPI(qps, burst)
	return errors.Join(unread, unnamed, err)
}

func dashed(name string) string {
	return regexp.MustCompile(`[^[:alnum:]]`).ReplaceAllString(name, "-")
}

// startTimeout limits the call for the driver's name, and the calls for its capabilities together.
var startTimeout = time.Second

// meetDriver waits until the driver is ready, and then asks for its name and capabilities.
func (a *attacher) meetDriver(ctx context.Context, conn *grpc.ClientConn) (err error) {
	for err := probe(ctx, conn, a.timeout); err != nil; err = probe(ctx, conn, a.timeout) {
		if err != errNotReady && status.Code(err) != codes.DeadlineExceeded || !sleep(ctx, time.Second) {
			return fmt.Errorf("probing the driver: %w", err)
		}
	}
	if a.driver, err = driverName(ctx, conn, startTimeout); err != nil {
		return err
	}
	a.finalizer, a.controller = "external-attacher/"+dashed(a.driver), csi.NewControllerClient(conn)
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	plugin, err := csi.NewIdentityClient(conn).GetPluginCapabilities(ctx, &csi.GetPluginCapabilitiesRequest{})
	if err != nil {
		return fmt.Errorf("asking for the driver's capabilities: %w", err)
	}
	if !slices.ContainsFunc(plugin.Capabilities, func(c *csi.PluginCapability) bool {
		return c.GetService().GetType() == csi.PluginCapability_Service_CONTROLLER_SERVICE
	}) {
		return errors.New("the stand-in needs a driver with a controller service")
	}
	controller, err := a.controller.ControllerGetCapabilities(ctx, &csi.ControllerGetCapabilitiesRequest{})
	if err != nil {
		return fmt.Errorf("asking for the controller's capabilities: %w", err)
	}
	a.capabilities = map[csi.ControllerServiceCapability_RPC_Type]bool{}
	for _, c := range controller.Capabilities {
		a.capabilities[c.GetRpc().GetType()] = true
	}
	if !a.capabilities[csi.ControllerServiceCapability_RPC_PUBLISH_UNPUBLISH_VOLUME] {
		return errors.New("the stand-in needs a driver that publishes volumes")
	}
	return nil
}

// run works until ctx ends.
func (a *attacher) run(ctx context.Context) {
	newQueue := func(work func(context.Context, string) error) *queue {
		return &queue{ctx: ctx, work: work, first: a.retryFirst, last: a.retryLast, workers: make(chan struct{}, a.workers), jobs: map[string]*job{}}
	}
	attachments, volumes := newQueue(a.syncAttachment), newQueue(a.releaseVolume)
	a.attachments = newCache("/apis/storage.k8s.io/v1/volumeattachments", func(before, after *object) {
		if after == nil {
			volumes.add(before.Spec.Source.PersistentVolumeName)
		} else if before == nil || !onlyErrorsDiffer(*before, *after) {
			attachments.add(after.Metadata.Name)
		}
	})
	a.volumes = newCache("/api/v1/persistentvolumes", func(_, after *object) {
		if after != nil && after.deleted() {
			volumes.add(after.Metadata.Name)
		}
	})
	a.nodes = newCache("/apis/storage.k8s.io/v1/csinodes", func(_, _ *object) {})
	caches := []*cache{a.attachments, a.volumes, a.nodes}
	for _, c := range caches {
		go c.follow(ctx, a.api)
	}
	for _, c := range caches {
		select {
		case <-c.listed:
		case <-ctx.Done():
			return
		}
	}
	attachments.start(a.workers)
	volumes.start(a.workers)
	lists := a.capabilities[csi.ControllerServiceCapability_RPC_LIST_VOLUMES] && a.capabilities[csi.ControllerServiceCapability_RPC_LIST_VOLUMES_PUBLISHED_NODES]
	for again := lists; again; again = sleep(ctx, a.reconcileEvery) {
		if err := a.reconcile(ctx, attachments); err != nil {
			log.Printf("listing the driver's volumes: %v", err)
		}
	}
	<-ctx.Done()
}

// reconcile repeats the call for every attachment whose status contradicts the driver's list.
func (a *attacher) reconcile(ctx context.Context, q *queue) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	attachments, published := a.attachments.all(), map[string][]string{}
	for token, more := "", true; more; more = token != "" {
		page, err := a.controller.ListVolumes(ctx, &csi.ListVolumesRequest{StartingToken: token})
		if err != nil {
			return err
		}
		for _, entry := range page.Entries {
			published[entry.GetVolume().GetVolumeId()] = entry.GetStatus().GetPublishedNodeIds()
		}
		token = page.NextToken
	}
	for name, va := range attachments {
		pv, err := a.volumeOf(va)
		node := a.lastNodeID(va)
		if va.Spec.Attacher == a.driver && err == nil && node != "" && va.Status.Attached != slices.Contains(published[pv.Spec.CSI.VolumeHandle], node) {
			log.Printf("%s: the driver contradicts attached=%v", name, va.Status.Attached)
			a.forced.Store(name, true)
			q.add(name)
		}
	}
	return nil
}
