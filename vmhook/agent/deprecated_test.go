package agent

import "testing"

func TestDeprecatedFeaturesAndStopAll(t *testing.T) {
	ctx, f := testContext(t), fixtureWith(t, newExports(t, "a", "b"), nil)
	must(t, f.Start(ctx, vmOf("m", "a")))
	must(t, f.Start(ctx, vmOf("n", "b")))
	layout, err := f.LayoutOf(ctx, "m")
	must(t, err)
	running, err := f.FeaturesOf(ctx, "m")
	must(t, err)
	if target, err := f.Features(ctx, layout); err != nil || target != running || !featureString.MatchString(target) {
		t.Fatalf("the machine has %q, and a target on the same host %q: %v", running, target, err)
	}
	must(t, f.StopAll(ctx, true))
	if left := f.List(); len(left) > 0 {
		t.Fatalf("still running: %v", left)
	}
}
