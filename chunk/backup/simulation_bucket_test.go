package backup

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// storage is an S3 bucket in memory, with or without versions and Object Lock. It is not safe for
// concurrent use.
type storage struct {
	versioning bool
	now        time.Time
	objects    map[string][]*storedVersion // the oldest first
	lastID     int
}

type storedVersion struct {
	ObjectVersion
	data  []byte
	until time.Time
}

var errRefused = outside(Denied, status.Errorf(status.Permission, "access denied"))

func (s *storage) add(name string, data []byte, marker bool, until time.Time) {
	if s.lastID++; !s.versioning {
		delete(s.objects, name)
	}
	if s.versioning || !marker {
		s.objects[name] = append(s.objects[name], &storedVersion{ObjectVersion{name, strconv.Itoa(s.lastID), s.now, marker}, bytes.Clone(data), until})
	}
}

// find returns a version, or the visible one if id is empty.
func (s *storage) find(name, id string) (*storedVersion, error) {
	for i, v := range s.objects[name] {
		if !v.Marker && (v.ID == id || id == "" && i == len(s.objects[name])-1) {
			return v, nil
		}
	}
	return nil, status.Errorf(status.NotFound, "there is no %s", name)
}

func (s *storage) removeVersion(name, id string) error {
	if v, err := s.find(name, id); err == nil && v.until.After(s.now) {
		return errRefused
	}
	if s.objects[name] = slices.DeleteFunc(s.objects[name], func(v *storedVersion) bool { return v.ID == id }); len(s.objects[name]) == 0 {
		delete(s.objects, name)
	}
	return nil
}

func (s *storage) names(prefix string) (names []string) {
	for n := range s.objects {
		if strings.HasPrefix(n, prefix) {
			names = append(names, n)
		}
	}
	slices.Sort(names)
	return names
}

// attack does to every object all that the credentials allow.
func (s *storage) attack(choose func(int) int) {
	for _, name := range slices.Sorted(maps.Keys(s.objects)) {
		for _, v := range slices.Clone(s.objects[name]) {
			_ = s.removeVersion(name, v.ID) // some are locked
		}
		how := choose(4)
		if how&1 != 0 {
			s.add(name, []byte("pay us"), false, s.now.AddDate(choose(2), 0, 0))
		}
		if how&2 != 0 {
			s.add(name, nil, true, time.Time{})
		}
	}
}

// client is one process's connection to a storage. request runs each request, or fails it.
type client struct {
	*storage
	request func(what, name string, do func() error) error
}

func (s *storage) direct() *client {
	return &client{s, func(_, _ string, do func() error) error { return do() }}
}

func (c *client) String() string { return "storage" }

func (c *client) Put(_ context.Context, name string, data []byte) error {
	return c.request("put", name, func() error { c.add(name, data, false, time.Time{}); return nil })
}

func (c *client) Remove(_ context.Context, name string) error {
	return c.request("remove", name, func() error { c.add(name, nil, true, time.Time{}); return nil })
}

func (c *client) Get(ctx context.Context, name string) ([]byte, error) {
	return c.GetVersion(ctx, name, "")
}

func (c *client) Has(ctx context.Context, name string) (bool, error) {
	_, err := c.Get(ctx, name)
	if status.Of(err) == status.NotFound {
		return false, nil
	}
	return err == nil, err
}

func (c *client) GetVersion(_ context.Context, name, id string) (data []byte, err error) {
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
func (c *client) pages(prefix string, each func(name string)) error {
	const perPage = 4
	for after, more := "", true; more; {
		err := c.request("list", prefix, func() error {
			names := slices.DeleteFunc(c.names(prefix), func(n string) bool { return n <= after })
			more = len(names) > perPage
			for _, after = range names[:min(len(names), perPage)] {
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

func (c *client) List(_ context.Context, prefix string, each func(string) error) (err error) {
	listErr := c.pages(prefix, func(name string) {
		if _, hidden := c.find(name, ""); hidden == nil && err == nil {
			err = each(name)
		}
	})
	return errors.Join(err, listErr)
}

func (c *client) Versions(_ context.Context, prefix string, each func([]ObjectVersion) error) error {
	var all [][]ObjectVersion
	err := c.pages(prefix, func(name string) {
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

func (c *client) RemoveVersion(_ context.Context, name, id string) error {
	return c.request("remove", name, func() error { return c.removeVersion(name, id) })
}

func (c *client) PutLocked(_ context.Context, name string, data []byte, until time.Time) error {
	return c.request("put", name, func() error {
		if !c.versioning || !until.After(c.now) {
			return errRefused
		}
		c.add(name, data, false, until)
		return nil
	})
}

func (c *client) LockVersion(_ context.Context, name, id string, until time.Time) error {
	return c.request("lock", name, func() error {
		v, err := c.find(name, id)
		if err == nil && (until.Before(v.until) || !until.After(c.now)) {
			err = errRefused
		}
		if err == nil {
			v.until = until
		}
		return err
	})
}

func (c *client) LockedUntil(_ context.Context, name, id string) (until time.Time, err error) {
	err = c.request("get the lock of", name, func() error {
		v, err := c.find(name, id)
		if err == nil {
			until = v.until
		}
		return err
	})
	return until, err
}

func (c *client) Now(context.Context) (now time.Time, err error) {
	err = c.request("get the time", "", func() error { now = c.now; return nil })
	return now, err
}
