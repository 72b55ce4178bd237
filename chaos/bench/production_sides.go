// This file starts and fills the sides of `cairn bench production`.

package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testbed"
	"github.com/cairnstore/cairn/nbd"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

const (
	neighbourChunks = 16
	neighbourBytes  = neighbourChunks * ids.DefaultChunkBytes

	indexPageBytes = 2360    // the memory for the index of one spanStride
	indexToCache   = 9       // about that of a full host with default settings
	minIndexCache  = 1 << 20 // that the hosts of every release accept

	// The floor's logs wrap around over live data. PostgreSQL would notice, so its logs are larger.
	floorPostgresLogBytes = 256 << 30
)

// A contender is a side on the testbed.
type contender struct {
	side
	about    productionSide
	uris     []string   // by disk
	stride   uint64     // between the blocks of randomDisk and readDisk
	devices  []*os.File // that it may read through the page cache
	postgres postgres
}

// indexMisses returns the number of index pages that the volumes' host has read. The floor has none.
func (s *contender) indexMisses(ctx context.Context) (float64, error) {
	d, ok := s.side.(*deployment)
	if !ok {
		return 0, nil
	}
	m, err := d.metrics(ctx)
	return m[missesMetric], err
}

// sizes returns the sizes of a side's disks.
func (p *production) sizes(stride uint64) []uint64 {
	span := p.SizeBytes / ids.BlockSize * stride
	return []uint64{randomDisk: span, readDisk: span, neighbourDisk: neighbourBytes,
		streamDisk: p.SizeBytes, scanDisk: p.SizeBytes, postgresDisk: 2<<30 + p.SizeBytes}
}

// deviceBytes leaves room for all data on one disk of each host.
func (c *Config) deviceBytes() uint64 { return max(4<<30, 16*c.SizeBytes) }

func (p *production) startCluster(ctx context.Context, build twin) error {
	sizes := p.sizes(spanStride)
	diskBytes := max(p.deviceBytes(), 2*sizes[randomDisk]/uint64(p.Disks)>>20<<20) // cairn refuses a volume that could never be filled
	d, err := deploy(ctx, p.bed, build, hardware{disks: p.Disks, diskBytes: diskBytes}, sizes...)
	if err != nil {
		return err
	}
	s := &contender{side: d, about: productionSide{Name: build.name}, uris: d.uris, stride: spanStride, devices: d.devices}
	p.sides = append(p.sides, s)
	if err := d.logInForMetrics(ctx); err != nil {
		return err
	}
	if err := p.fillSparseDisks(ctx, s); err != nil {
		return err
	}
	placed := map[string]uint64{}
	sparse := []int{randomDisk} // they use the caches in turn
	if p.uses(readDisk) {
		sparse = append(sparse, readDisk)
	}
	for _, disk := range sparse {
		parts, err := d.placed(ctx, disk)
		if err != nil {
			return err
		}
		for store, bytes := range parts {
			placed[store] = max(placed[store], bytes)
		}
	}
	neighbours, err := d.placed(ctx, neighbourDisk)
	if err != nil {
		return err
	}
	for store := range placed {
		if s.about.Stores++; neighbours[store] > 0 {
			s.about.SharedStores++
		}
	}
	stores, err := d.Stores(ctx, "")
	if err != nil {
		return err
	}
	var caches map[string]uint64
	caches, s.about.IndexCached = indexCaches(stores, placed)
	return d.restartWithCaches(ctx, caches, append(sparse, neighbourDisk))
}

// fillSparseDisks also allocates the neighbour's chunks, in step, so that all spread over the stores.
func (p *production) fillSparseDisks(ctx context.Context, s *contender) error {
	writeBlocks := func(first, n, stride uint64, trimRest bool) request {
		return func(dev *nbdclient.Client) error {
			return inParts(32, int(n), 1, func(i, _ int) error {
				at := (first + uint64(i)) * stride
				_, err := dev.WriteAt(someBlock, int64(at))
				if err == nil && trimRest {
					err = dev.Trim(at+ids.BlockSize, stride-ids.BlockSize)
				}
				return errors.Join(err, ctx.Err())
			})
		}
	}
	blocks := p.SizeBytes / ids.BlockSize / neighbourChunks
	for i := range uint64(neighbourChunks) {
		if err := writeBlocks(i, 1, ids.DefaultChunkBytes, false).flushed().once(ctx, s.uris[neighbourDisk]); err != nil {
			return err
		}
		if err := writeBlocks(i*blocks, blocks, s.stride, false).flushed().once(ctx, s.uris[randomDisk]); err != nil {
			return err
		}
		if !p.uses(readDisk) {
			continue
		}
		// The trims give the index as many changes as a full volume would. Fewer would all stay in memory.
		if err := writeBlocks(i*blocks, blocks, s.stride, true).flushed().once(ctx, s.uris[readDisk]); err != nil {
			return err
		}
	}
	return nil
}

// indexCaches returns the size of each store's cache by its path, and the share of the index that they
// hold. The sizes follow the placement, so that a build gains nothing by using more stores.
func indexCaches(stores []cluster.Store, placed map[string]uint64) (caches map[string]uint64, share float64) {
	caches = map[string]uint64{}
	var cached, total uint64
	for _, store := range stores {
		var index uint64
		for id, bytes := range placed {
			if strings.HasPrefix(store.ID, id) {
				index = indexBytes(bytes)
			}
		}
		caches[store.Path] = max(minIndexCache, index/indexToCache)
		cached, total = cached+min(index, caches[store.Path]), total+index
	}
	return caches, float64(cached) / float64(total)
}

func (d *deployment) restartWithCaches(ctx context.Context, caches map[string]uint64, written []int) error {
	for disk := range d.uris { // otherwise they would lose replicas, and resync them
		if err := d.Detach(ctx, diskName(disk)); err != nil {
			return err
		}
	}
	hosts := d.Daemons(fault.KindHost)
	err := hosts.Stop(syscall.SIGTERM)
	for _, host := range hosts {
		err = errors.Join(err, machines.EditConfig(host.Config, func(c machines.Config) {
			for _, store := range c["store"].([]map[string]any) {
				store["index_cache"] = fmt.Sprint(caches[store["path"].(string)])
			}
		}))
	}
	if err != nil {
		return err
	}
	if err := hosts.Start(ctx); err != nil {
		return err
	}
	if err := d.awaitStores(ctx, len(caches)); err != nil {
		return err
	}
	for disk := range d.uris {
		if d.uris[disk], err = d.Attach(ctx, diskName(disk), gatewayHost); err != nil {
			return err
		}
	}
	return d.awaitVolumes(ctx, written...)
}

// startFloor starts a floor for each disk, with a device for each replica.
func (p *production) startFloor(ctx context.Context) error {
	p.talk("starting the floor")
	address, err := p.bed.NewAddress(p.bed.Far)
	if err != nil {
		return err
	}
	sizes, dir := p.sizes(ids.BlockSize), filepath.Join(testbed.Dir, "floor")
	logs := map[string][]string{}
	for disk := range sizes {
		logBytes := p.deviceBytes()
		if disk == postgresDisk {
			logBytes = floorPostgresLogBytes
		}
		for range replicas {
			device, err := p.bed.NewDevice(logBytes)
			if err != nil {
				return err
			}
			logs[diskName(disk)] = append(logs[diskName(disk)], device.Name())
		}
	}
	x, err := startExporters(ctx, "floor", dir, sizes, func(socket, raw string) []string {
		return slices.Concat([]string{floorProgram(p.Bin), socket, raw, p.bed.FarNamespace(), address}, logs[filepath.Base(raw)])
	})
	if err != nil {
		return err
	}
	p.bed.Defer(x.close)
	s := &contender{side: &floorSide{x, dir}, about: productionSide{Name: x.name}, stride: ids.BlockSize}
	for _, socket := range x.sockets {
		s.uris = append(s.uris, nbd.UnixURI("v", socket))
	}
	p.sides = append(p.sides, s)
	return errors.Join(fillDisk(ctx, s, randomDisk, p.SizeBytes), fillDisk(ctx, s, readDisk, p.SizeBytes))
}

// prepare fills the other disks that the jobs use.
func (p *production) prepare(ctx context.Context, s *contender) error {
	for _, disk := range []int{streamDisk, scanDisk} {
		if !p.uses(disk) {
			continue
		}
		if err := fillDisk(ctx, s, disk, p.SizeBytes); err != nil {
			return err
		}
	}
	if s.postgres = p.postgres; p.uses(postgresDisk) {
		if err := s.postgres.start(ctx, p.bed, s.uris[postgresDisk], max(1, p.SizeBytes/(32<<20))); err != nil {
			return err
		}
	}
	_, err := awaitIdle(ctx, s)
	return err
}
