package machines

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
)

func TestFreezeGetsPastAThreadThatWaitsForAStoppedOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent []syscall.Signal
		err := stopThreads(t.Context(), func(s syscall.Signal) { sent = append(sent, s) }, func() bool { return !slices.Contains(sent, syscall.SIGCONT) })
		if err != nil || !slices.Equal(sent, []syscall.Signal{syscall.SIGSTOP, syscall.SIGCONT, syscall.SIGSTOP}) {
			t.Errorf("sent %v: %v", sent, err)
		}
	})
}

func TestFreezeGivesUpOnAThreadThatNeverStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if err := stopThreads(t.Context(), func(syscall.Signal) {}, func() bool { return true }); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
	})
}
