package server

import (
	"encoding/json"
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
)

func TestBootIDIsReadAgainAfterAFailure(t *testing.T) {
	want, err := linux.BootID()
	var usual syscall.Rlimit
	err = errors.Join(err, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &usual))
	bootID.Store(nil)
	err = errors.Join(err, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: usual.Max}))
	gone := peer{Boot: want, Name: "user 0"}.gone()
	if err := errors.Join(err, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &usual)); err != nil {
		t.Fatal(err)
	}
	if got, err := thisBoot(); gone || got != want {
		t.Errorf("the client is gone: %v; the boot ID is %q, %v", gone, got, err)
	}
}

func TestLossOfTheRecordOutlastsManyClients(t *testing.T) {
	var lost, next Bindings
	lost.Lose()
	saved, err := json.Marshal(&lost)
	if err := errors.Join(err, json.Unmarshal(saved, &next)); err != nil {
		t.Fatal(err)
	}
	for i := range maxBindings {
		closed, err := next.open(clientExport{peer{Name: fmt.Sprint("user ", i)}, "v"}, ids.Binding{}, false, false)
		if err != nil {
			t.Fatal(err)
		}
		closed(false, false)
	}
	if _, err := next.of(clientExport{peer{Name: "address 127.0.0.1"}, "v"}, true); err == nil {
		t.Error("a remote client is admitted")
	}
}
