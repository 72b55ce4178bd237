// Package metrics defines cairn's Prometheus metrics and serves them over HTTP. The daemons supply
// the values.
package metrics

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
)

// A daemon serves /metrics and /healthz at the address in its configuration. Values are read from
// the components at scrape time, so nothing is counted twice and the data path does no extra work.
// The help texts define the metrics; docs/samples has alert rules and a dashboard.

// Limits of the HTTP server.
const (
	maxHeader  = 16 << 10
	scrapeWait = 10 * time.Second // a scrape that takes longer still counts until it ends
	writeWait  = 30 * time.Second
)

var scrapeLimit = share.Limit{What: "concurrent scrapes", Total: 8, Each: 4}

type connKey struct{}

// shared limits each scraper to its share of concurrent scrapes.
func shared(next http.Handler) http.Handler {
	var scrapes share.Pool
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		release, err := scrapes.Take(keyring.ConnOwner(r.Context().Value(connKey{}).(net.Conn)), scrapeLimit)
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		defer release()
		next.ServeHTTP(w, r)
	})
}

// Server is a running HTTP server.
type Server struct{ srv *http.Server }

// Collect adapts a function to prometheus.Collector.
type Collect func(emit func(m prometheus.Metric))

// Describe implements prometheus.Collector. It describes nothing, because the set of metrics
// varies.
func (Collect) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c Collect) Collect(ch chan<- prometheus.Metric) {
	c(func(m prometheus.Metric) { ch <- m })
}

// Serve starts serving metrics to clients that may read the cluster's state.
func Serve(addr string, c Collect, keys *keyring.Ring, log *slog.Logger, lists ...Discovery) (*Server, error) {
	l, err := link.ListenPatiently(link.Config{Addr: addr, UserTimeout: 30 * time.Second}) // a scraper may be far away, or read slowly
	if err != nil {
		return nil, err
	}
	reg := prometheus.NewRegistry()
	reg.MustRegister(c, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", http.TimeoutHandler(shared(promhttp.HandlerFor(reg, promhttp.HandlerOpts{})), scrapeWait, "collecting the metrics has timed out\n"))
	for _, d := range lists {
		mux.Handle("GET /discovery/"+d.Name, shared(d))
	}
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) })
	m := &Server{&http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second, IdleTimeout: time.Minute, MaxHeaderBytes: maxHeader,
		WriteTimeout: writeWait, ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) }}}
	go func() {
		if err := m.srv.Serve(keys.Listener(l, access.MayScrape)); !errors.Is(err, http.ErrServerClosed) {
			log.Error("the metrics server stopped", "err", err)
		}
	}()
	return m, nil
}

// Close stops the server. It does nothing on a nil Server.
func (m *Server) Close() error {
	if m == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if err := m.srv.Shutdown(ctx); err != nil {
		return m.srv.Close() // a scrape is stuck
	}
	return nil
}

// Family is one metric with its label names.
type Family struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
}

func gauge(name, help string, labels ...string) Family {
	return Family{prometheus.NewDesc("cairn_"+name, help, labels, nil), prometheus.GaugeValue}
}

func counter(name, help string, labels ...string) Family {
	return Family{prometheus.NewDesc("cairn_"+name, help, labels, nil), prometheus.CounterValue}
}

func (f Family) Of(v float64, labels ...string) prometheus.Metric {
	return prometheus.MustNewConstMetric(f.desc, f.kind, v, labels...)
}

func Yes(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

var (
	MetaLeader   = gauge("meta_leader", "1 if this metadata node is the leader.")
	MetaTerm     = gauge("meta_term", "Current Raft term.")
	MetaApplied  = counter("meta_applied_index", "Index of the last applied command.")
	MetaLast     = gauge("meta_last_index", "Index of the last log entry, committed or not.")
	MetaVoter    = gauge("meta_voter", "1 if this node is a voter.")
	MetaFree     = gauge("meta_disk_free_bytes", "Free space on the metadata disk; below 64 MiB, new objects are refused.")
	MetaCommands = counter("meta_commands_total", "Commands received by this node, including refused ones.")
	MetaRefused  = counter("meta_commands_refused_total", "Commands that were refused.")
	MetaQueries  = counter("meta_queries_total", "Queries received by this node.")
	MetaRenewals = counter("meta_renewals_total", "Heartbeats and lease renewals received by this node.")
	MetaWatchers = gauge("meta_watchers", "Open watch streams on this node.")
	MetaAudit    = gauge("meta_audit_hash", "Low 52 bits of the state hash at the last audit; equal on all nodes for the same index.")
	MetaAuditAt  = gauge("meta_audit_index", "Log index of the last audit.")

	ClusterVolumes = gauge("volumes", "Volumes by state (degraded, last_copy: replicas are missing, other than through maintenance or too "+
		"small a cluster; unserved: attached on a host that does not serve them); from the leader only.", "state")
	ClusterStatus   = gauge("status", "Exit status of `cairn status --exit-code`: 0 healthy, 1 warning, 2 critical, 3 unknown; from the leader only.")
	ClusterHealth   = gauge("volumes_by_health", "Volumes that are healthy, degraded or unavailable, as in `cairn volume ls`; from the leader only.", "health")
	ClusterHosts    = gauge("hosts", "Hosts that are up, down, or down for maintenance; from the leader only.", "state")
	ClusterStores   = gauge("stores", "Stores in service, by health; from the leader only.", "state")
	ClusterUsed     = gauge("pool_used_bytes", "Space that live data occupies on the stores that are in service and up; from the leader only.")
	ClusterCapacity = gauge("pool_capacity_bytes", "Capacity of the stores that are in service and up; from the leader only.")
	ClusterFill     = gauge("pool_fill_bytes_per_second", "Growth of the pool's usage over the last half hour; negative if it shrinks; from the leader only.")
	ClusterToFull   = gauge("pool_full_in_seconds", "Time until the pool is full at that rate; +Inf if usage is not growing; from the leader only.")
	ClusterLogical  = gauge("pool_logical_bytes", "Sum of all volume sizes; from the leader only.")
	ClusterPlaced   = gauge("pool_placed_bytes", "Raw allocated space: chunks times replicas; from the leader only.")
)

var (
	StoreCapacity = gauge("store_capacity_bytes", "Capacity of the store.", "store")
	StoreUsed     = gauge("store_used_bytes", "Size of the segments in use.", "store")
	StoreLive     = gauge("store_live_bytes", "Size of the stored, readable blocks, before compression.", "store")
	StoreOccupied = gauge("store_occupied_bytes", "What the stored blocks count against the capacity, after compression.", "store")
	StoreRatio    = gauge("store_compression_ratio", "Stored bytes divided by occupied bytes.", "store")
	StoreSaved    = gauge("store_compression_saved_bytes", "Space that compression saves.", "store")
	StoreMissing  = gauge("store_compression_missing_bytes", "Space that the store would lack if nothing compressed.", "store")
	StoreBacklog  = gauge("store_compression_backlog_bytes", "Data that the compressor has not tried yet.", "store")
	StoreHeld     = gauge("store_held_bytes", "Space that is held back for thick volumes.", "store")
	StoreRoom     = gauge("store_room_bytes", "Space available for new blocks; overwriting uncompressed blocks needs none.", "store")
	StoreOK       = gauge("store_ok", "1 if the store is healthy.", "store")
	StoreHung     = gauge("store_hung", "1 if an operation of the store's disk has taken more than 30 seconds and is not complete.", "store")
	StoreSlow     = gauge("store_slow", "1 if the store's disk is slow, but not hung.", "store")
	StoreOldest   = gauge("store_oldest_operation_seconds", "Age of the oldest incomplete operation of the store's disk.", "store")
	StoreFull     = gauge("store_utilisation", "Occupied bytes divided by capacity.", "store")
	StoreLog      = counter("store_log_bytes_total", "Bytes written to the log since the store was opened: data, compaction copies and records.", "store")
	StoreCopied   = counter("store_copied_bytes_total", "Bytes moved by compaction since the store was opened.", "store")
	StoreAmp      = gauge("store_write_amplification", "Bytes written to the log and the index since the store was opened, divided by those of the log that compaction did not write.", "store")
	StoreDebt     = gauge("store_compaction_debt_bytes", "Dead bytes in closed segments, which compaction can reclaim.", "store")
	StoreFree     = gauge("store_free_segments", "Number of free segments.", "store")
	StoreSums     = counter("store_checksum_errors_total", "Checksum errors found by reads and scrubs since the store was opened.", "store")
	StoreBad      = gauge("store_bad_blocks", "Blocks currently known to be unreadable.", "store")
	StoreScrubAge = gauge("store_scrub_age_seconds", "Time since the last complete scrub, or since tracking began.", "store")
	StoreIndex    = gauge("store_index_bytes", "Memory of the index's cached pages and unmerged changes.", "store")
	StoreMisses   = counter("store_index_misses_total", "Index pages read from disk since the store was opened.", "store")
	StoreLag      = gauge("store_checkpoint_lag_bytes", "Size of the log written since the last checkpoint began.", "store")

	StoreIndexDisk    = gauge("store_index_disk_bytes", "Space that the index takes on the store's disk; 0 while it is in the host's directory.", "store")
	StoreIndexWritten = counter("store_index_written_bytes_total", "Bytes written to the store's disk for the index since the store was opened.", "store")

	ReadCacheCapacity = gauge("read_cache_capacity_bytes", "Size that this host's read cache can reach, within memory_limit.")
	ReadCacheHits     = counter("read_cache_hit_bytes_total", "Bytes that stores have taken from the read cache.")
	ReadCacheMisses   = counter("read_cache_miss_bytes_total", "Bytes that clients have read from disk because the read cache lacked them.")

	DiskInfo        = gauge("disk_info", "Always 1. The labels identify the store's disk.", "store", "path", "model", "serial")
	DiskOK          = gauge("disk_ok", "1 if smartctl reports no sign of failure for the drive.", "store", "device")
	DiskTemperature = gauge("disk_temperature_celsius", "Temperature of the drive.", "store", "device")
	DiskWear        = gauge("disk_wear_ratio", "Share of the drive's rated endurance that is used.", "store", "device")
	DiskErrors      = gauge("disk_media_errors", "Unreadable sectors or uncorrected errors that the drive reports.", "store", "device")

	VolServing  = gauge("volume_serving", "1 if a volume attached on this host is being served.", "volume")
	VolInSync   = gauge("volume_replicas_in_sync", "In-sync stores of a volume attached on this host; its replica count if nothing was written yet.", "volume")
	VolMembers  = gauge("volume_replicas", "Stores of a volume attached on this host; its replica count if nothing was written yet.", "volume")
	VolExcluded = counter("volume_exclusions_total", "Stores excluded since the attach.", "volume")
	VolJoined   = counter("volume_joins_total", "Resyncs completed since the attach.", "volume")
	VolRepaired = counter("volume_repaired_blocks_total", "Bad blocks repaired from a good replica since the attach.", "volume")
	VolStale    = counter("volume_stale_blocks_total", "Blocks that a replica had silently lost, found by comparing replicas since the attach.", "volume")
	VolStall    = gauge("volume_max_write_stall_seconds", "Longest write latency since the attach.", "volume")
	VolOldest   = gauge("volume_oldest_request_seconds", "Time for which the oldest request has waited for a store or for the allocation of a chunk.", "volume")
	NbdOps      = counter("nbd_requests_total", "Completed NBD requests.", "volume", "op")
	NbdFailed   = counter("nbd_requests_failed_total", "NBD requests that failed.", "volume", "op")
	NbdBytes    = counter("nbd_bytes_total", "Bytes of NBD requests.", "volume", "op")
	NbdFlight   = gauge("nbd_in_flight", "NBD requests in flight.", "volume")
	NbdConns    = gauge("nbd_connections", "NBD connections.", "volume")
	NICBytes    = counter("vm_nic_bytes_total", "Bytes that a VM's NIC has received (in) and sent (out) since the VM started on this host.", "vm", "nic", "direction")
	NICPackets  = counter("vm_nic_packets_total", "Packets that a VM's NIC has received (in) and sent (out) since the VM started on this host.", "vm", "nic", "direction")
	NICDropped  = counter("vm_nic_dropped_packets_total", "Packets dropped at a VM's NIC: sent from a spoofed address (forged), while this host was fenced (closed), or over its bandwidth limit (limited).", "vm", "nic", "reason")
	NbdLatency  = prometheus.NewDesc("cairn_nbd_latency_seconds", "NBD latency, from the last byte of a request to its reply.", []string{"volume", "op"}, nil)
)

var (
	ClusterVMs   = gauge("vms", "VMs by state: running, paused, stopped, crashed, starting, queued (waiting for a host) or moving; from the leader only.", "state")
	GuardLease   = gauge("guard_lease_seconds", "Remaining fencing lease of this host's VMs; at 0 they are frozen. Only on hosts with a fencing agent.")
	CacheSize    = gauge("image_cache_bytes", "Space allocated in this host's image cache.")
	CacheHits    = counter("image_cache_hit_bytes_total", "Bytes that clones have read from the image cache.")
	CacheFetched = counter("image_cache_fetched_bytes_total", "Bytes of their parents that clones have read from other hosts for the image cache.")

	VMRunning   = gauge("vm_running", "1 if a VM on this host is running; 0 if it is paused or waiting for a disk.", "vm")
	VMCPU       = counter("vm_cpu_seconds_total", "CPU time of a VM since its start, summed over all hosts it has run on.", "vm")
	VMMemory    = gauge("vm_memory_bytes", "Host memory used by a VM.", "vm")
	VMStalled   = gauge("vm_stalled", "1 for a VM on this host whose guest should run but does not, with its state.", "vm", "state")
	VMCrashed   = gauge("vm_last_crash_timestamp_seconds", "When a guest last crashed on this host, if that was within the last hour.", "vm", "reason")
	VMStalls    = counter("vm_disk_stalls_total", "Times that a disk error has paused a VM since it came to this host.", "vm")
	VMDiskOps   = counter("vm_disk_requests_total", "Disk requests of a VM since its start, summed over all hosts it has run on.", "vm", "volume", "op")
	VMDiskBytes = counter("vm_disk_bytes_total", "Bytes that a VM has read and written since its start, summed over all hosts it has run on.", "vm", "volume", "op")
	VMDiskTime  = counter("vm_disk_seconds_total", "Total latency of a VM's disk requests.", "vm", "volume", "op")
)
