package server_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/ids"
)

// reused are exports whose names can be given to other volumes.
type reused struct {
	exports
	volume atomic.Uint64
}

func newReused() *reused { return &reused{exports: exports{"v": newMemory(1 << 20)}} }

func (x *reused) OpenBound(name string, was ids.Binding) (volume.Target, ids.Binding, error) {
	now := ids.Binding{Volume: ids.VolumeID(1 + x.volume.Load()), CreatedUnixNs: 2, History: 3, Epoch: 4, RecoveredUnixNs: 5}
	t, err := x.Open(name)
	return t, now, errors.Join(err, was.Check(name, now))
}

func (r *running) addr(network string) string {
	return map[string]string{"unix": r.sock, "tcp": r.tcp}[network]
}

// wantOpen opens "v" as a client that knows nothing of bindings.
func (r *running) wantOpen(t *testing.T, network string, want uint32) net.Conn {
	t.Helper()
	nc := greeted(t, raw(t, network, r.addr(network)))
	wantReply(t, nc, nbd.OptGo, nbd.AppendInfoRequest(nil, "v"), want)
	return nc
}

func (r *running) awaitNoClients(t *testing.T) {
	waitFor(t, "the connections to end", func() bool { return r.Conns("v") == 0 })
}

func TestDroppedClientDoesNotGetAnotherVolume(t *testing.T) {
	for _, network := range []string{"unix", "tcp"} {
		x, bindings := newReused(), &server.Bindings{}
		s := serve(t, server.Config{Exports: x, Bindings: bindings})
		for range 2 { // it gets the same one again
			s.wantOpen(t, network, nbd.RepAck)
			s.Drop("v")
			s.awaitNoClients(t)
		}
		x.volume.Add(1)
		s.wantOpen(t, network, nbd.RepErrPolicy)
		bindings.ForgetGuests("v")
		s.wantOpen(t, network, nbd.RepErrPolicy)
		bindings.Forget("v")
		s.wantOpen(t, network, nbd.RepAck)
	}
}

func TestClientThatHasClosedMayOpenAnotherVolume(t *testing.T) {
	for _, network := range []string{"unix", "tcp"} {
		x := newReused()
		s := serve(t, server.Config{Exports: x, Bindings: &server.Bindings{}})
		for range 2 {
			must(t, s.wantOpen(t, network, nbd.RepAck).Close())
			s.awaitNoClients(t)
			x.volume.Add(1)
		}
	}
}

// A probe from the machine of a guest that has lost its connection must not release the guest's binding.
func TestClientsThatShareAnAddress(t *testing.T) {
	for flushes, want := range map[bool]uint32{false: nbd.RepErrPolicy, true: nbd.RepAck} {
		x := newReused()
		s := serve(t, server.Config{Exports: x, Bindings: &server.Bindings{}})
		s.wantOpen(t, "tcp", nbd.RepAck)
		s.Drop("v")
		s.awaitNoClients(t)
		nc := s.wantOpen(t, "tcp", nbd.RepAck)
		if flushes { // the guest itself
			flushOn(t, nc)
		}
		must(t, nc.Close())
		s.awaitNoClients(t)
		x.volume.Add(1)
		s.wantOpen(t, "tcp", want)
	}
}

func flushOn(t *testing.T, nc net.Conn) {
	t.Helper()
	_, err := nc.Write(nbd.AppendRequest(nil, nbd.Request{Type: nbd.CmdFlush}))
	must(t, err)
	_, err = io.ReadFull(nc, make([]byte, 16))
	must(t, err)
}

// Two connections of one machine may be two programs, so the binding stays until both are back.
func TestWritersThatShareAnAddress(t *testing.T) {
	for _, restart := range []bool{false, true} {
		for back, want := range map[int]uint32{1: nbd.RepErrPolicy, 2: nbd.RepAck} {
			x, bindings := newReused(), &server.Bindings{}
			s := serve(t, server.Config{Exports: x, Bindings: bindings})
			flushOn(t, s.wantOpen(t, "tcp", nbd.RepAck))
			flushOn(t, s.wantOpen(t, "tcp", nbd.RepAck))
			saved, err := json.Marshal(bindings)
			must(t, err)
			s.Drop("v")
			if s.awaitNoClients(t); restart {
				bindings = &server.Bindings{}
				must(t, json.Unmarshal(saved, bindings))
				s = serve(t, server.Config{Exports: x, Bindings: bindings})
			}
			var returned []net.Conn
			for range back {
				returned = append(returned, s.wantOpen(t, "tcp", nbd.RepAck))
				flushOn(t, returned[len(returned)-1])
			}
			for _, nc := range returned {
				must(t, nc.Close())
			}
			s.awaitNoClients(t)
			x.volume.Add(1)
			s.wantOpen(t, "tcp", want)
		}
	}
}

func TestBindingIsSavedBeforeTheReply(t *testing.T) {
	var begun, saved atomic.Bool
	bindings := &server.Bindings{Changed: func() { begun.Store(true) }, AwaitSaved: func(bool) error { saved.Store(begun.Load()); return nil }}
	if serve(t, server.Config{Exports: newReused(), Bindings: bindings}).wantOpen(t, "unix", nbd.RepAck); !saved.Load() {
		t.Error("the client is served, and a crash would lose its binding")
	}
}

func TestBindingsOutlastTheServer(t *testing.T) {
	x, before, after := newReused(), &server.Bindings{}, &server.Bindings{}
	var saved atomic.Value
	before.Changed = func() {
		b, _ := json.Marshal(before)
		saved.Store(b)
	}
	s := serve(t, server.Config{Exports: x, Bindings: before})
	s.wantOpen(t, "unix", nbd.RepAck)
	must(t, s.Close(t.Context()))
	must(t, json.Unmarshal(saved.Load().([]byte), after))
	x.volume.Add(1)
	s = serve(t, server.Config{Exports: x, Bindings: after})
	s.wantOpen(t, "unix", nbd.RepErrPolicy)
	s.wantOpen(t, "tcp", nbd.RepAck)
	dial(t, s.uri("v"), nil) // it says that it is new
}

// Of the local clients in a stored list, only those that still run are kept.
func TestStoredBindings(t *testing.T) {
	const remote = `{"client":{"name":"certificate a"},"export":"v","binding":{"volume":1,"created":2,"history":3,"epoch":4,"recovered":5}}`
	var b server.Bindings
	must(t, json.Unmarshal(fmt.Appendf(nil, `[%s, {"client":{"boot":"earlier","name":"user 0"},"export":"v","binding":{"volume":1}},
		{"client":{"pid":%d,"started":1,"guest":true},"export":"v","binding":{"volume":1}}]`, remote, os.Getpid()), &b))
	if got, err := json.Marshal(&b); err != nil || string(got) != "["+remote+"]" {
		t.Errorf("%s, %v", got, err)
	}
}

func TestPatientDoesNotGetAnotherVolume(t *testing.T) {
	for name, open := range map[string]func(uri string) (*client.Patient, error){
		"by URI": func(uri string) (*client.Patient, error) {
			return client.DialPatient(t.Context(), uri, nil, time.Second)
		},
		"by function": func(uri string) (*client.Patient, error) {
			return client.NewPatient(t.Context(), func(ctx context.Context) (*client.Client, error) { return client.Dial(ctx, uri, nil) }, time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			x := newReused()
			s := serve(t, server.Config{Exports: x, Bindings: &server.Bindings{}})
			p, err := open(s.uri("v"))
			must(t, err)
			defer p.Close()
			for _, same := range []bool{true, false} {
				s.Drop("v")
				if s.awaitNoClients(t); !same {
					x.volume.Add(1)
				}
				if _, err := p.WriteAt([]byte{1}, 0); (err == nil) != same {
					t.Errorf("a write, with the same volume %v: %v", same, err)
				}
			}
			dial(t, s.uri("v"), nil) // a new client in the same process
		})
	}
}

func (r *running) wantHangUp(t *testing.T) {
	t.Helper()
	nc := greeted(t, raw(t, "tcp", r.tcp))
	mustWrite(t, nc, nbd.AppendOption(nil, nbd.OptGo, nbd.AppendInfoRequest(nil, "v")))
	if n, err := nc.Read(make([]byte, 1)); n > 0 || isTimeout(err) {
		t.Fatalf("the new client is not refused: %v", err)
	}
}

func TestOnlyNewClientsNeedTheirBindingSaved(t *testing.T) {
	var full atomic.Bool
	s := serve(t, server.Config{Exports: newReused(), Bindings: &server.Bindings{AwaitSaved: func(bool) error {
		if full.Load() {
			return errors.New("the disk is full")
		}
		return nil
	}}})
	s.wantOpen(t, "unix", nbd.RepAck)
	s.Drop("v")
	s.awaitNoClients(t)
	full.Store(true)
	s.wantOpen(t, "unix", nbd.RepAck)
	for range 2 {
		s.wantHangUp(t)
	}
	full.Store(false)
	s.wantOpen(t, "tcp", nbd.RepAck)
}

func TestRemoteClientsAreRefusedAfterTheRecordIsLost(t *testing.T) {
	lost, next := &server.Bindings{}, &server.Bindings{}
	lost.Lose()
	saved, err := json.Marshal(lost)
	must(t, errors.Join(err, json.Unmarshal(saved, next)))
	s := serve(t, server.Config{Exports: newReused(), Bindings: next})
	s.wantOpen(t, "unix", nbd.RepAck)
	next.ForgetGuests("v")
	s.wantOpen(t, "tcp", nbd.RepErrPolicy)
	next.Forget("v")
	s.wantOpen(t, "tcp", nbd.RepAck)
}

func TestClientIsNotForgottenForLackOfDescriptors(t *testing.T) {
	before, after := &server.Bindings{}, &server.Bindings{}
	serve(t, server.Config{Exports: newReused(), Bindings: before}).wantOpen(t, "unix", nbd.RepAck)
	saved, err := json.Marshal(before)
	var usual syscall.Rlimit
	must(t, errors.Join(err, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &usual)))
	must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: usual.Max}))
	must(t, errors.Join(json.Unmarshal(saved, after), syscall.Setrlimit(syscall.RLIMIT_NOFILE, &usual)))
	if loaded, err := json.Marshal(after); err != nil || string(loaded) != string(saved) {
		t.Errorf("loaded %s, %v", loaded, err)
	}
}

// A server that crashes while a new client waits leaves it in the record. It must wait again, and keeps its binding.
func TestWaitingClientIsStillNewAfterARestart(t *testing.T) {
	var saved atomic.Value
	x, before := newReused(), &server.Bindings{}
	before.AwaitSaved = func(bool) error {
		b, err := json.Marshal(before)
		saved.Store(b)
		return err
	}
	serve(t, server.Config{Exports: x, Bindings: before}).wantOpen(t, "tcp", nbd.RepAck)
	after := &server.Bindings{AwaitSaved: func(lasting bool) error {
		if lasting {
			return errors.New("there is no quorum")
		}
		return nil
	}}
	must(t, json.Unmarshal(saved.Load().([]byte), after))
	s := serve(t, server.Config{Exports: x, Bindings: after})
	s.wantHangUp(t)
	x.volume.Add(1)
	s.wantOpen(t, "tcp", nbd.RepErrPolicy)
}
