// This file watches the requests of guests while disks are sick.

package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// A guestRequest is one that a guest is waiting for.
type guestRequest struct {
	export string
	sent   time.Time
}

// guestWaits records that a guest waits for an export, until done is called. s may be nil.
func (s *sickness) guestWaits(export string) (done func()) {
	if s == nil {
		return func() {}
	}
	s.waiting.Store(&guestRequest{export, time.Now()})
	return func() { s.waiting.Store(nil) }
}

// An openExport is the disk of a guest. Its methods are those of nbdclient.Patient.
type openExport struct {
	*nbdclient.Patient
	do func(send func() error) error
}

func (d *openExport) ReadAt(p []byte, off int64) (n int, err error) {
	err = d.do(func() (err error) {
		n, err = d.Patient.ReadAt(p, off)
		return err
	})
	return n, err
}

func (d *openExport) WriteAt(p []byte, off int64) (n int, err error) {
	err = d.do(func() (err error) {
		n, err = d.Patient.WriteAt(p, off)
		return err
	})
	return n, err
}

func (d *openExport) WriteZeroes(off, n uint64, flags uint16) error {
	return d.do(func() error { return d.Patient.WriteZeroes(off, n, flags) })
}

func (d *openExport) Trim(off, n uint64) error {
	return d.do(func() error { return d.Patient.Trim(off, n) })
}

func (d *openExport) Flush() error { return d.do(d.Patient.Flush) }

// watched sends a request, and lets the sickness see how long it waits. If a disk that fails reads
// has the only replica and makes it fail, the fault passes, and the request must then succeed.
func (r *round) watched(ctx context.Context, export string, send func() error) error {
	s := r.sick
	if s == nil {
		return send()
	}
	answered := s.guestWaits(export)
	err := send()
	if answered(); err == nil || !s.failsReads {
		return err
	}
	if excused, failed := r.needsSickDisk(ctx, export); failed != nil {
		return errors.Join(err, failed)
	} else if !excused {
		return fmt.Errorf("%w, although only %s has the fault %s, and other hosts have all the data", err, s.host.name, s.name)
	}
	r.failedExports = union(r.failedExports, []string{export})
	return machines.Wait{Every: tendEvery, Timeout: s.limit + r.patience}.Retry(ctx, func() error {
		if !s.inCommand.Load() {
			r.endFaultNow("a request to " + export + " has failed: " + err.Error())
		}
		err = send()
		return err
	})
}

// needsSickDisk reports whether an export has data on the sick host alone, or had when the step began.
// Any export may need a system disk. It runs beside a step, so it leaves r.volumes alone.
func (r *round) needsSickDisk(ctx context.Context, export string) (bool, error) {
	name, _, _ := strings.Cut(export, "@")
	if r.sick.system || slices.Contains(r.sick.dependents, name) {
		return true, nil
	}
	reply, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}, WithVolumes: true})
	if err != nil {
		return false, err
	}
	// Other volumes may be removed meanwhile, so only this one and its origins are looked at.
	var chain []*pb.Volume
	for _, v := range slices.Backward(slices.SortedFunc(slices.Values(reply.Volumes), olderFirst)) {
		if chain == nil && v.Name == name || chain != nil && v.Id == chain[0].Origin.GetVolumeId() {
			chain = slices.Insert(chain, 0, v)
		}
	}
	names, err := r.dependentsAmong(ctx, chain, r.sick.host.name)
	return chain == nil || len(names) > 0, err // without a chain, the step has renamed it
}

// flushGuests flushes all attached volumes.
func (r *round) flushGuests(ctx context.Context) error {
	for _, id := range sortedKeys(r.model.volumes) {
		v, host := r.usable(id), r.holder(id)
		if v == nil || host == "" {
			continue
		}
		if err := r.asGuest(ctx, host, v.name, func(disk *openExport) error { return flush(disk, v.name, host) }); err != nil {
			return err
		}
	}
	return nil
}
