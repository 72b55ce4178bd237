package gateway

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func (r *rig) showView() {
	r.t.Helper()
	_, err := r.g.Show(r.patience(), "v@s")
	r.must(err)
}

// expectView opens v@s as a client does.
func (r *rig) expectView(want status.Kind) {
	r.t.Helper()
	_, err := r.g.Exports().Open("v@s")
	if status.Of(err) != want || err != nil && !strings.Contains(err.Error(), "cairn volume attach v@s") {
		r.t.Fatalf("the open returns %v, want %v", err, want)
	}
	if failures := r.g.cfg.Retries.Failures(); len(failures) > 0 {
		r.t.Fatalf("work is being retried: %v", failures)
	}
}

func TestRecoveredViewStaysClosedAcrossRestarts(t *testing.T) {
	for when, recoverParent := range map[string]func(*rig){"noticed": (*rig).recoverParent, "unnoticed": (*rig).recoverParentUnnoticed} {
		for how, reset := range map[string]func(*rig){"attach": (*rig).showView, "detach": func(r *rig) { r.must(r.g.Hide("v@s")) }} {
			t.Run(when+"/"+how, func(t *testing.T) {
				r := cloneRig(t)
				r.showView()
				recoverParent(r)
				for range 2 {
					r.killAndRecover()
					r.expectView(status.Fenced)
				}
				reset(r)
				r.expectView(status.OK)
				r.killAndRecover()
				r.expectView(status.OK)
			})
		}
	}
}

func TestRecoveredViewIsClosedAgainAfterALoan(t *testing.T) {
	r := cloneRig(t)
	r.showView()
	r.recoverParent()
	l, err := r.g.Borrow(r.patience(), "v@s", "a test")
	r.must(err)
	r.expectView(status.OK)
	r.must(r.g.showKept(r.patience(), "v@s")) // a late retry
	r.g.views.all["v@s"] = []*pb.Grant{{}}
	r.g.keepGrants(l.Volume)
	r.must(r.g.Return(r.patience(), l))
	r.expectView(status.Fenced)
}

func TestViewFilesOfVersion1(t *testing.T) {
	const views = `{"v@s":[{"host":"h1","volume_id":1,"layer":2}]}` // as every release reads and writes it
	for name, c := range map[string]struct {
		before, after string
		want          status.Kind
	}{
		"earlier release": {"", `{"v@s":1}`, status.OK},
		"known recovery":  {`{"detached@s":0,"v@s":1}`, `{"v@s":1}`, status.OK},
		"later recovery":  {`{"v@s":0}`, `{"v@s":0}`, status.Fenced},
		"damaged":         {`{`, `{`, status.Fenced},
	} {
		t.Run(name, func(t *testing.T) {
			r := cloneRig(t)
			r.recoverParent()
			list, recoveries := filepath.Join(r.dir, "views.json"), filepath.Join(r.dir, "views-recoveries.json")
			r.must(os.WriteFile(list, []byte(views), 0o600))
			if c.before != "" {
				r.must(os.WriteFile(recoveries, []byte(c.before), 0o600))
			}
			r.killAndRecover()
			r.expectView(c.want)
			for path, want := range map[string]string{list: views, recoveries: c.after} {
				if got, err := os.ReadFile(path); string(got) != want {
					t.Errorf("%s has %s (%v), want %s", path, got, err, want)
				}
			}
		})
	}
}
