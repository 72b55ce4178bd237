package metanode

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
)

func TestHelperReadsSignOnFiles(t *testing.T) {
	dir := t.TempDir()
	oidc := &config.OIDC{ClientSecretFile: filepath.Join(dir, "secret"), CAFile: filepath.Join(dir, "ca")}
	h, err := testAccount.startRootHelper(&config.MetaNode{OIDC: oidc})
	if err != nil {
		t.Fatal(err)
	}
	for request, path := range map[byte]string{askClientSecret: oidc.ClientSecretFile, askProviderCA: oidc.CAFile} {
		if err := os.WriteFile(path, []byte(path), 0o600); err != nil {
			t.Error(err)
		}
		if r, err := h.ask(request); err != nil || string(r.File) != path {
			t.Errorf("%s: %q, %v", path, r.File, err)
		}
	}
	if err := h.Close(); err != nil {
		t.Error(err)
	}
}
