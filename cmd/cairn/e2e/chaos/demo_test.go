package chaos_test

import (
	"context"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/guest"
	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Every step of `cairn demo`, which the README shows, succeeds.
func TestLongDemo(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testkit.GuestImage(t, guest.Config{})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, testkit.Binary(t), "demo")
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "nothing is left running") {
		t.Fatalf("%v\n%s", err, out)
	}
}
