// This file implements a VersionedBucket in memory, for tests and the simulator.

package backup

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// MemStorage is an S3 bucket in memory, with or without versions and Object Lock. It is not safe for
// concurrent use.
type MemStorage struct {
	versioning bool
	Time       time.Time                   // the storage's clock
	objects    map[string][]*storedVersion // the oldest first
	sorted     []string                    // the keys of objects
	lastID     int
}

type storedVersion struct {
	ObjectVersion
	data  []byte
	until time.Time
}

// NewMemStorage returns an empty storage.
func NewMemStorage(versioning bool, now time.Time) *MemStorage {
	return &MemStorage{versioning: versioning, Time: now, objects: map[string][]*storedVersion{}}
}

// Keeps reports whether an object has a version, and the latest date until which one is locked.
func (s *MemStorage) Keeps(name string) (until time.Time, exists bool) {
	for _, v := range s.objects[name] {
		if exists = exists || !v.Marker; v.until.After(until) {
			until = v.until
		}
	}
	return until, exists
}

// ErrMemLost is the error of a request to a MemStorage that gets no answer.
var ErrMemLost = outside(Unreachable, status.Errorf(status.Unavailable, "the request or its answer was lost"))

var errRefused = outside(Denied, status.Errorf(status.Permission, "access denied"))

func (s *MemStorage) add(name string, data []byte, marker bool, until time.Time) {
	var vs []*storedVersion
	if s.lastID++; s.versioning {
		vs = s.objects[name]
	}
	if s.versioning || !marker {
		vs = append(vs, &storedVersion{ObjectVersion{name, strconv.Itoa(s.lastID), s.Time, marker}, bytes.Clone(data), until})
	}
	s.set(name, vs)
}

// set replaces the versions of an object.
func (s *MemStorage) set(name string, vs []*storedVersion) {
	i, found := slices.BinarySearch(s.sorted, name)
	if !found {
		s.sorted = slices.Insert(s.sorted, i, name)
	}
	if s.objects[name] = vs; len(vs) == 0 {
		s.sorted = slices.Delete(s.sorted, i, i+1)
		delete(s.objects, name)
	}
}

// find returns a version, or the visible one if id is empty.
func (s *MemStorage) find(name, id string) (*storedVersion, error) {
	for i, v := range s.objects[name] {
		if !v.Marker && (v.ID == id || id == "" && i == len(s.objects[name])-1) {
			return v, nil
		}
	}
	return nil, status.Errorf(status.NotFound, "there is no %s", name)
}

func (s *MemStorage) removeVersion(name, id string) error {
	if v, err := s.find(name, id); err == nil && v.until.After(s.Time) {
		return errRefused
	}
	s.set(name, slices.DeleteFunc(s.objects[name], func(v *storedVersion) bool { return v.ID == id }))
	return nil
}

// Names returns the sorted names below a prefix, including those of hidden objects.
func (s *MemStorage) Names(prefix string) []string { return slices.Clone(s.namesAfter(prefix, "")) }

func (s *MemStorage) namesAfter(prefix, after string) []string {
	from, _ := slices.BinarySearch(s.sorted, max(prefix, after+"\x00"))
	n, _ := slices.BinarySearch(s.sorted[from:], prefix+"\xff")
	return s.sorted[from : from+n]
}

// Attack does to every object all that the credentials allow. choose returns a number below its argument.
func (s *MemStorage) Attack(choose func(int) int) {
	for _, name := range s.Names("") {
		for _, v := range slices.Clone(s.objects[name]) {
			_ = s.removeVersion(name, v.ID) // some are locked
		}
		how := choose(4)
		if how&1 != 0 {
			s.add(name, []byte("pay us"), false, s.Time.AddDate(choose(2), 0, 0))
		}
		if how&2 != 0 {
			s.add(name, nil, true, time.Time{})
		}
	}
}

// MemBucket is one process's connection to a storage.
type MemBucket struct {
	*MemStorage
	request func(what, name string, do func() error) error
	perPage int
}

var _ VersionedBucket = (*MemBucket)(nil)

// Connect returns a connection whose requests go through request, which runs or fails them. Listings
// have short pages.
func (s *MemStorage) Connect(request func(what, name string, do func() error) error) *MemBucket {
	return &MemBucket{s, request, 4}
}

// Direct returns a connection that serves every request at once.
func (s *MemStorage) Direct() *MemBucket {
	return &MemBucket{s, func(_, _ string, do func() error) error { return do() }, math.MaxInt}
}

// String implements VersionedBucket.
func (c *MemBucket) String() string { return "storage" }

// Put implements VersionedBucket.
func (c *MemBucket) Put(_ context.Context, name string, data []byte) error {
	return c.request("put", name, func() error { c.add(name, data, false, time.Time{}); return nil })
}

// Remove implements VersionedBucket.
func (c *MemBucket) Remove(_ context.Context, name string) error {
	return c.request("remove", name, func() error { c.add(name, nil, true, time.Time{}); return nil })
}

// Get implements VersionedBucket.
func (c *MemBucket) Get(ctx context.Context, name string) ([]byte, error) {
	return c.GetVersion(ctx, name, "")
}

// Has implements VersionedBucket.
func (c *MemBucket) Has(ctx context.Context, name string) (bool, error) {
	_, err := c.Get(ctx, name)
	if status.Of(err) == status.NotFound {
		return false, nil
	}
	return err == nil, err
}

// GetVersion implements VersionedBucket.
func (c *MemBucket) GetVersion(_ context.Context, name, id string) (data []byte, err error) {
	err = c.request("get", name, func() error {
		v, err := c.find(name, id)
		if err == nil {
			data = bytes.Clone(v.data)
		}
		return err
	})
	return data, err
}

// pages lists in several requests, between which other processes make changes.
func (c *MemBucket) pages(ctx context.Context, prefix string, each func(name string)) error {
	for after, more := "", true; more; {
		err := c.request("list", prefix, func() error {
			names := c.namesAfter(prefix, after)
			more = len(names) > c.perPage
			for _, after = range slices.Clone(names[:min(len(names), c.perPage)]) {
				for _, v := range c.objects[after] {
					noteListed(ctx, after, v.ID)
				}
				each(after)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// List implements VersionedBucket.
func (c *MemBucket) List(ctx context.Context, prefix string, each func(string) error) (err error) {
	listErr := c.pages(ctx, prefix, func(name string) {
		if _, hidden := c.find(name, ""); hidden == nil && err == nil {
			err = each(name)
		}
	})
	return errors.Join(err, listErr)
}

// Versions implements VersionedBucket.
func (c *MemBucket) Versions(ctx context.Context, prefix string, each func([]ObjectVersion) error) error {
	var all [][]ObjectVersion
	err := c.pages(ctx, prefix, func(name string) {
		var vs []ObjectVersion
		for _, v := range c.objects[name] {
			vs = append(vs, v.ObjectVersion)
		}
		all = append(all, vs)
	})
	for _, vs := range all {
		if err == nil {
			err = each(vs)
		}
	}
	return err
}

// RemoveVersion implements VersionedBucket.
func (c *MemBucket) RemoveVersion(_ context.Context, name, id string) error {
	return c.request("remove", name, func() error { return c.removeVersion(name, id) })
}

// PutLocked implements VersionedBucket.
func (c *MemBucket) PutLocked(_ context.Context, name string, data []byte, until time.Time) error {
	return c.request("put", name, func() error {
		if !c.versioning || !until.After(c.Time) {
			return errRefused
		}
		c.add(name, data, false, until)
		return nil
	})
}

// LockVersion implements VersionedBucket.
func (c *MemBucket) LockVersion(_ context.Context, name, id string, until time.Time) error {
	return c.request("lock", name, func() error {
		v, err := c.find(name, id)
		if err == nil && (until.Before(v.until) || !until.After(c.Time)) {
			err = errRefused
		}
		if err == nil {
			v.until = until
		}
		return err
	})
}

// LockedUntil implements VersionedBucket.
func (c *MemBucket) LockedUntil(_ context.Context, name, id string) (until time.Time, err error) {
	err = c.request("get the lock of", name, func() error {
		v, err := c.find(name, id)
		if err == nil {
			until = v.until
		}
		return err
	})
	return until, err
}

// Now implements VersionedBucket.
func (c *MemBucket) Now(context.Context) (now time.Time, err error) {
	err = c.request("get the time", "", func() error { now = c.Time; return nil })
	return now, err
}
