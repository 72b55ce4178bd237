// This file defines the cases of `cairn bench cases` that time a feature beside its natural reference.

package bench

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testbed"
	"github.com/cairnstore/cairn/nbd"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

var referenceCases = []benchCase{
	readCase("local-deep", (*caseRun).localVolume, deepReads, 2.7),
	readCase("local-single", (*caseRun).localVolume, singleReads, 1.3),
	readCase("local-large", (*caseRun).localVolume, largeReads, 2.2),
	readCase("remote-deep", (*caseRun).remoteVolume, deepReads, 1.7),
	readCase("remote-large", (*caseRun).remoteVolume, largeReads, 1),
	{name: "map", figure: "ms for qemu-img to map extents of 64k, on cairn ÷ on qemu-nbd", most: 1.5, besideServer: true,
		prepare: (*caseRun).stripedDisks, measure: (*caseRun).mapExtents},
	exportCase("export", "a sparse volume", volumeName),
	exportCase("export-snapshot", "a sparse volume's snapshot", snapshotName),
	exportCase("export-clone", "a sparse volume's clone", cloneName),
	{name: "import-zeros", figure: "ms for an import with 1 ms of delay, with a quarter of zero blocks ÷ none", most: 1.3,
		delay: time.Millisecond, hardware: inMemory, prepare: (*caseRun).rawImages, measure: (*caseRun).importZeros},
	{name: "import-qcow2", figure: "ms to copy a qcow2 image into a new volume, by an import ÷ by qemu-img", most: 1.15,
		prepare: (*caseRun).qcow2Image, measure: (*caseRun).importQcow2},
	{name: "zero", figure: "median latency in ms with 20 ms of delay, zeroing with FUA ÷ write", most: 1.2,
		delay: 20 * time.Millisecond, hardware: inMemory, prepare: (*caseRun).smallVolume, measure: (*caseRun).zeroDurably},
	{name: "preallocate", figure: "ms to allocate twice --size, by one zeroing ÷ by 1M writes", most: 1.2,
		prepare: func(r *caseRun, ctx context.Context) error { return r.add(ctx, 2*r.cfg.SizeBytes) }, measure: (*caseRun).preallocate},
	{name: "start", figure: "median ms to print the version, cairn ÷ qemu-img", most: 2.5,
		hardware: hardware{alone: true}, prepare: func(*caseRun, context.Context) error { return nil }, measure: (*caseRun).startUp},
}

const (
	snapshotName = volumeName + "@s"
	cloneName    = "clone"
	importName   = "imported"

	sparseBytes = 4 << 30
	imageBytes  = 64 << 20 // the data of the sparse volume, and of a raw image
	stripeBytes = 64 << 10
	startUps    = 21

	denseImage = testbed.MemoryDir + "/dense.raw"
	zerosImage = testbed.MemoryDir + "/zeros.raw"
	exported   = testbed.MemoryDir + "/exported.raw"
	qcow2Image = testbed.Dir + "/image.qcow2"
)

// A step is something that a case times.
type step func(context.Context) error

func program(name string, args ...string) step {
	return func(ctx context.Context) error { _, err := machines.Run(ctx, name, args...); return err }
}

// command returns the step that runs a cairn command on the case's cluster.
func (r *caseRun) command(args ...string) step {
	return func(ctx context.Context) error { _, err := r.Cairn(ctx, args...); return err }
}

func inTurn(ctx context.Context, steps ...step) (err error) {
	for i := 0; i < len(steps) && err == nil; i++ {
		err = steps[i](ctx)
	}
	return err
}

// into returns a step that also stores its time.
func (s step) into(ms *float64) step {
	return func(ctx context.Context) error {
		began := time.Now()
		err := s(ctx)
		*ms = inMs(time.Since(began))
		return err
	}
}

func (r *caseRun) rest(ctx context.Context) error { _, err := awaitIdle(ctx, r); return err }

// startReference serves a file of --size with qemu-nbd, which bypasses the page cache as a store does.
func (r *caseRun) startReference(ctx context.Context) error {
	x, err := startExporters(ctx, "qemu-nbd", filepath.Join(r.dir, "qemu"), []uint64{r.cfg.SizeBytes}, func(socket, raw string) []string {
		return append(qemuNBD(socket, raw), "--cache=none", "--aio=native")
	})
	if err == nil {
		r.reference = x
		r.bed.Defer(x.close)
	}
	return err
}

func readCase(name string, prepare func(*caseRun, context.Context) error, j job, least float64) benchCase {
	return benchCase{name: name, least: least, besideServer: true, prepare: prepare,
		figure: fmt.Sprintf("uncached %s %s a second at depth %d, on cairn ÷ on qemu-nbd", j.block, j.name, j.depth),
		measure: func(r *caseRun, ctx context.Context) (x contrast, err error) {
			err = errors.Join(r.rate(ctx, j, r, &x.with), r.rate(ctx, j, r.reference, &x.without))
			return x, err
		}}
}

func (r *caseRun) fillBoth(ctx context.Context) error {
	return errors.Join(fillDisk(ctx, r, 0, r.cfg.SizeBytes), fillDisk(ctx, r.reference, 0, r.cfg.SizeBytes), r.rest(ctx))
}

func (r *caseRun) volumeAndReference(ctx context.Context, flags ...string) error {
	return errors.Join(r.add(ctx, r.cfg.SizeBytes, flags...), r.startReference(ctx))
}

func (r *caseRun) localVolume(ctx context.Context) error {
	if err := r.volumeAndReference(ctx); err != nil {
		return err
	}
	return r.fillBoth(ctx)
}

// remoteVolume fills a volume of two replicas while one host takes no data, and then attaches it there.
func (r *caseRun) remoteVolume(ctx context.Context) error {
	err := inTurn(ctx, r.command("host", "drain", victimHost),
		func(ctx context.Context) error { return r.volumeAndReference(ctx, "--replicas=2") }, r.fillBoth,
		r.command("place", "policy", "--rebalance", "off"), r.command("host", "resume", victimHost), r.command("volume", "detach", volumeName))
	if err != nil {
		return err
	}
	if r.uris[0], err = r.Attach(ctx, volumeName, victimHost); err != nil {
		return err
	}
	v, err := r.ShowVolume(ctx, volumeName)
	if slices.ContainsFunc(v.Members, func(m cluster.Member) bool { return m.Host == victimHost }) {
		return fmt.Errorf("%s has a replica, so its reads are not remote", victimHost)
	}
	return err
}

// stripedDisks leaves every other stripe a hole.
func (r *caseRun) stripedDisks(ctx context.Context) error {
	if err := r.volumeAndReference(ctx); err != nil {
		return err
	}
	stripes := []string{fmt.Sprint("--bs=", stripeBytes), fmt.Sprint("--rw=write:", stripeBytes), fmt.Sprint("--io_size=", r.cfg.SizeBytes/2)}
	return errors.Join(fillDisk(ctx, r, 0, r.cfg.SizeBytes, stripes...), fillDisk(ctx, r.reference, 0, r.cfg.SizeBytes, stripes...))
}

func (r *caseRun) mapExtents(ctx context.Context) (x contrast, err error) {
	mapOf := func(uri string) step { return program("qemu-img", "map", "-f", "raw", "--output=json", uri) }
	err = inTurn(ctx, mapOf(r.uris[0]).into(&x.with), mapOf(r.reference.(*exporters).uri(0)).into(&x.without))
	return x, err
}

func exportCase(name, what, source string) benchCase {
	return benchCase{name: name, figure: "ms to export 64 MiB, from " + what + " of 4 GiB ÷ a full volume", most: 2,
		hardware: hardware{diskBytes: 4 * sparseBytes}, prepare: (*caseRun).sparseAndFullVolume,
		measure: func(r *caseRun, ctx context.Context) (x contrast, err error) {
			remove := func(context.Context) error { return os.Remove(exported) }
			err = inTurn(ctx, r.command("volume", "export", source, exported).into(&x.with), remove,
				r.command("volume", "export", diskName(1), exported).into(&x.without), remove)
			return x, err
		}}
}

// sparseAndFullVolume writes the first MiB of each chunk of the sparse one, as a new file system does.
func (r *caseRun) sparseAndFullVolume(ctx context.Context) error {
	if err := errors.Join(r.add(ctx, sparseBytes), r.addFilled(ctx, imageBytes, imageBytes)); err != nil {
		return err
	}
	if err := fillDisk(ctx, r, 0, sparseBytes, fmt.Sprint("--rw=write:", ids.DefaultChunkBytes-1<<20), fmt.Sprint("--io_size=", imageBytes)); err != nil {
		return err
	}
	return inTurn(ctx, r.command("snapshot", "create", snapshotName), r.command("volume", "clone", snapshotName, cloneName),
		r.command("volume", "attach", cloneName, "--host", gatewayHost))
}

// writeImage writes random data, in which each block is zeros with the given probability.
func writeImage(path string, sizeBytes uint64, zeros float64) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	block := make([]byte, ids.BlockSize)
	for at := uint64(0); at < sizeBytes && err == nil; at += ids.BlockSize {
		if rand.Read(block); mathrand.Float64() < zeros {
			clear(block)
		}
		_, err = f.Write(block)
	}
	return errors.Join(err, f.Close())
}

func (r *caseRun) rawImages(context.Context) error {
	return errors.Join(writeImage(denseImage, imageBytes, 0), writeImage(zerosImage, imageBytes, 0.25))
}

// dropImport leaves the cluster as it was before an import.
func (r *caseRun) dropImport(ctx context.Context) error {
	return inTurn(ctx, r.command("volume", "rm", importName, "--now"), r.rest)
}

func (r *caseRun) importZeros(ctx context.Context) (x contrast, err error) {
	err = inTurn(ctx, r.command("volume", "import", importName, zerosImage).into(&x.with), r.dropImport,
		r.command("volume", "import", importName, denseImage).into(&x.without), r.dropImport)
	return x, err
}

func (r *caseRun) qcow2Image(ctx context.Context) error {
	if err := writeImage(denseImage, r.cfg.SizeBytes, 0); err != nil {
		return err
	}
	return errors.Join(program("qemu-img", "convert", "-t", "writeback", "-f", "raw", "-O", "qcow2", denseImage, qcow2Image)(ctx), os.Remove(denseImage))
}

func (r *caseRun) importQcow2(ctx context.Context) (x contrast, err error) {
	convert := step(func(ctx context.Context) error {
		if err := r.CreateVolume(ctx, importName, r.cfg.SizeBytes, replicas); err != nil {
			return err
		}
		uri, err := r.Attach(ctx, importName, gatewayHost)
		if err != nil {
			return err
		}
		return program("qemu-img", "convert", "-n", "-W", "-t", "writeback", "--target-is-zero", "-O", "raw", qcow2Image, uri)(ctx)
	})
	err = inTurn(ctx, r.command("volume", "import", importName, qcow2Image).into(&x.with), r.dropImport,
		convert.into(&x.without), r.command("volume", "detach", importName), r.dropImport)
	return x, err
}

func (r *caseRun) zeroDurably(ctx context.Context) (contrast, error) {
	return r.besideWrites(ctx, func(dev *nbdclient.Client) error { return dev.WriteZeroes(0, stripeBytes, nbd.CmdFUA) })
}

func (r *caseRun) preallocate(ctx context.Context) (x contrast, err error) {
	size, data := 2*r.cfg.SizeBytes, slices.Repeat(someBlock, 1<<20/ids.BlockSize)
	send := func(q request) step {
		return func(ctx context.Context) error { return q.flushed().once(ctx, r.uris[0]) }
	}
	zero := send(func(dev *nbdclient.Client) error { return dev.WriteZeroes(0, size, nbd.CmdNoHole) })
	write := send(func(dev *nbdclient.Client) error {
		return inParts(fill.depth, int(size>>20), 1, func(i, _ int) error { _, err := dev.WriteAt(data, int64(i)<<20); return err })
	})
	trim := send(func(dev *nbdclient.Client) error { return dev.Trim(0, size) })
	err = inTurn(ctx, zero.into(&x.with), trim, r.rest, write.into(&x.without), trim, r.rest)
	return x, err
}

func (r *caseRun) startUp(ctx context.Context) (_ contrast, err error) {
	var own, other [startUps]float64
	for i := 0; i < startUps && err == nil; i++ {
		err = inTurn(ctx, program(r.bin, "version").into(&own[i]), program("qemu-img", "--version").into(&other[i]))
	}
	return contrast{median(own[:]), median(other[:])}, err
}
