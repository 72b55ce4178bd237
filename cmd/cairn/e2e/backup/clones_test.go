package backup_test

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestImageIsStoredOnceForEachTenant(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	image := make([]byte, 4<<20)
	_, _ = rand.Read(image) // never fails
	if err := os.WriteFile(n.Beside("base.raw"), image, 0o600); err != nil {
		t.Fatal(err)
	}
	n.OK("image", "import", "base", n.Beside("base.raw"), "--replicas", "1")
	n.OK("repo", "add", "safe", n.Beside("safe"), "--hosts", "all", "--no-encrypt")
	mustStore := func(copies float64) {
		t.Helper()
		packs, _ := filepath.Glob(n.Beside("safe") + "/data/*/*")
		stored := 0.0
		for _, pack := range packs {
			if st, err := os.Stat(pack); err == nil {
				stored += float64(st.Size()) / float64(len(image))
			}
		}
		if stored < copies || stored > copies*1.1 {
			t.Fatalf("the repository has %.2f copies of the image, not %.0f", stored, copies)
		}
	}
	for _, name := range []string{"web1", "web2", "web3"} {
		n.OK("vm", "create", name, "--image", "base", "--replicas", "1")
	}
	n.OK("vm", "clone", "web1", "copy")
	n.OK("protect", "set", "prod", "--all", "--every", "300d", "--to", "safe", "--keep-backups", "last=2")
	n.OK("protect", "run", "prod")
	mustStore(1)

	n.OK("protect", "rm", "prod")
	for i, tenant := range []string{"acme", "beta"} {
		n.OK("tenant", "create", tenant)
		for _, name := range []string{tenant + ".a", tenant + ".b"} {
			n.OK("volume", "clone", "base@image", name, "--tenant", tenant)
			n.OK("backup", "create", name, "safe")
		}
		mustStore(float64(2 + i))
	}
}
