package qmp

import (
	"context"
	"encoding/json"
	"errors"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func TestDeprecatedDoOOBOvertakesFullQueue(t *testing.T) {
	c, p := pair(t)
	abandoned, cancel := context.WithCancel(t.Context())
	cancel()
	for range PendingMax {
		if err := c.Do(abandoned, "hang", nil, nil); status.Of(err) != status.Unknown {
			t.Fatalf("an abandoned command: %v", err)
		}
		p.hear()
	}
	done := make(chan error, 1)
	go func() { done <- c.DoOOB(testContext(t), "yank", nil, nil) }()
	var r map[string]any
	if err := json.NewDecoder(p.in).Decode(&r); err != nil || r["exec-oob"] != "yank" {
		t.Fatalf("QEMU got %v, %v", r, err)
	}
	p.say(`{"return": {}, "id": %v}`, r["id"])
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	for i := range PendingOOBMax + 1 {
		if err := c.DoOOB(abandoned, "yank", nil, nil); errors.Is(err, status.Unavailable) != (i == PendingOOBMax) {
			t.Fatalf("with %d pending: %v", i, err)
		}
	}
}
