// This file delays packets. Not every kernel has netem, and chaos/rig/hub uses Go's timers, which can be a
// millisecond late.

package testbed

import (
	"errors"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	packetBytes = 65000 // a large MTU stands in for a NIC's segmentation offload
	maxDelayed  = 1024  // further packets wait in the kernel
	stopCheckMs = 100
)

type packet struct {
	due  time.Time
	to   int
	data []byte
}

// A relay passes packets between two non-blocking descriptors, in order.
type relay struct {
	ends    [2]int
	delay   time.Duration // in each direction
	delayed []packet      // oldest first
	spare   [][]byte

	stop  atomic.Bool
	ended chan error
}

// startRelay takes over the descriptors.
func startRelay(ends [2]int, delay time.Duration) *relay {
	r := &relay{ends: ends, delay: delay, ended: make(chan error, 1)}
	go func() { r.ended <- r.run() }()
	return r
}

func (r *relay) close() error {
	r.stop.Store(true)
	err := <-r.ended
	return errors.Join(err, unix.Close(r.ends[0]), unix.Close(r.ends[1]))
}

func (r *relay) run() (err error) {
	timer, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC) // unlike a timeout, it has no slack
	if err != nil {
		return os.NewSyscallError("timerfd_create", err)
	}
	defer func() { err = errors.Join(err, unix.Close(timer)) }()
	for err == nil && !r.stop.Load() {
		err = errors.Join(r.awaitWork(timer), r.deliver(time.Now()))
	}
	return err
}

// awaitWork waits until a packet is due or arrives, and receives those that have arrived.
func (r *relay) awaitWork(timer int) error {
	all := []unix.PollFd{{Fd: int32(r.ends[0]), Events: unix.POLLIN}, {Fd: int32(r.ends[1]), Events: unix.POLLIN}, {Fd: int32(timer), Events: unix.POLLIN}}
	watched := all[:2]
	if len(r.delayed) > 0 {
		left := unix.NsecToTimespec(max(1, time.Until(r.delayed[0].due).Nanoseconds()))
		if err := unix.TimerfdSettime(timer, 0, &unix.ItimerSpec{Value: left}, nil); err != nil {
			return os.NewSyscallError("timerfd_settime", err)
		}
		if watched = all; len(r.delayed) == maxDelayed {
			watched = all[2:]
		}
	}
	if _, err := unix.Poll(watched, stopCheckMs); err != nil && err != unix.EINTR {
		return os.NewSyscallError("poll", err)
	}
	for end := range r.ends {
		if all[end].Revents == 0 {
			continue
		}
		if err := r.receive(end, time.Now); err != nil {
			return err
		}
	}
	return nil
}

// receive queues the packets that wait at one end.
func (r *relay) receive(end int, now func() time.Time) error {
	for len(r.delayed) < maxDelayed {
		if len(r.spare) == 0 {
			r.spare = append(r.spare, make([]byte, packetBytes))
		}
		last := len(r.spare) - 1
		n, err := unix.Read(r.ends[end], r.spare[last])
		if err == unix.EAGAIN {
			break
		} else if err != nil {
			return os.NewSyscallError("read", err)
		}
		r.delayed = append(r.delayed, packet{now().Add(r.delay), r.ends[1-end], r.spare[last][:n]})
		r.spare = r.spare[:last]
	}
	return nil
}

// deliver sends the packets that are due.
func (r *relay) deliver(now time.Time) error {
	for ; len(r.delayed) > 0 && !r.delayed[0].due.After(now); r.delayed = r.delayed[1:] {
		p := r.delayed[0]
		if _, err := unix.Write(p.to, p.data); err != nil {
			return os.NewSyscallError("write", err)
		}
		r.spare = append(r.spare, p.data[:packetBytes])
	}
	return nil
}
