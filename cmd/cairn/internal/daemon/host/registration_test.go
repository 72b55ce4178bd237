package host

import (
	"context"
	"errors"
	"testing"
)

// A host must be able to stop while one registration waits for a quorum, and another for its turn.
func TestWaitingRegistrationEndsWithItsContext(t *testing.T) {
	h := &Host{introducing: make(chan struct{}, 1)}
	if err := h.lockRegistration(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := h.introduce(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("the second registration returns %v", err)
	}
}
