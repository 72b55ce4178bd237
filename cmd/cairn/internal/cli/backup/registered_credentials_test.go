package backup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestExpiringCredentialsAreNotStored(t *testing.T) {
	for _, v := range os.Environ() {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	config := filepath.Join(t.TempDir(), "config")
	t.Setenv("AWS_CONFIG_FILE", config)
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", os.DevNull)
	t.Setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	for expiry, refused := range map[string]bool{"null": false, `"2100-01-01T00:00:00Z"`: true} {
		text := "[default]\n" + `credential_process = echo '{"AccessKeyId":"a","SecretAccessKey":"s","Expiration":` + expiry + "}'\n"
		if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := configToStore(); (err != nil) != refused || refused && !strings.Contains(err.Error(), "cannot renew") {
			t.Errorf("credentials that expire at %s: %v", expiry, err)
		}
	}
}
