package backup

import (
	"crypto/sha1"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

func inUTF16(t *testing.T, text string) string {
	t.Helper()
	encoded, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(strings.ReplaceAll(text, "\n", "\r\n"))
	ok(t, err)
	return encoded
}

func TestAWSValuesAreLiteral(t *testing.T) {
	for _, secret := range []string{"a#b", "a ;b", `a\`, `"a"`, "'a'", "`a", "`a`b", `"""a`, "%(region)s", "a=b:c"} {
		clearAWS(t, map[string]string{"credentials": "[default]\r\naws_secret_access_key = " + secret + " \r\naws_access_key_id = id\r\nregion = r"})
		if c, err := S3ConfigFromEnv(); err != nil || c.SecretKey != secret || c.AccessKey != "id" {
			t.Errorf("%s is read as %s: %v", secret, c.SecretKey, err)
		}
	}
}

// The files mean what they mean to the AWS CLI.
func TestAWSFiles(t *testing.T) {
	const keys, other = "aws_access_key_id=id\naws_secret_access_key=s\n", "aws_access_key_id=other\naws_secret_access_key=o\n"
	for _, c := range []struct{ what, config, credentials, env, want string }{
		{"capitals", "[default]\nREGION=r", "[default]\nAWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=s", "", "region=r key=id token= "},
		{"UTF-16", inUTF16(t, "[default]\nregion=r\n"), inUTF16(t, "[default]\n"+keys), "", "region=r key=id token= "},
		{"nested setting", "[default]\nendpoint_url=https://a.example\ns3 =\n  addressing_style = virtual\n" + keys, "", "", "a.example?addressing=virtual region= key=id"},
		{"quoted name", "[profile  \"a\"]\n" + keys, "", "AWS_PROFILE=a", "key=id"},
		{"no parent by a dot", "[profile a.b]\nregion=r\n[profile a]\n" + keys, "", "AWS_PROFILE=a.b", "profile a.b has none"},
		{"keys from one file", "[default]\naws_session_token=old\n" + other, "[default]\n" + keys, "", "key=id token= "},
		{"the token's older name", "", "[default]\naws_security_token=t\n" + keys, "", "key=id token=t "},
		{"the same in the environment", "", "", "AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=s AWS_SECURITY_TOKEN=t", "key=id token=t "},
		{"exported credentials", "", "", "AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=s AWS_SESSION_TOKEN=t AWS_CREDENTIAL_EXPIRATION=2100-06-01T00:00:00+00:00", "until=2100"},
		{"tilde", "[default]\n" + keys, "[default]\n" + other, "AWS_SHARED_CREDENTIALS_FILE=~/.aws/config AWS_CONFIG_FILE=~/.aws", "key=id"},
		{"ignored endpoints", "[default]\nignore_configured_endpoint_urls=True\n" + keys, "", "AWS_ENDPOINT_URL=https://a.example", defaultEndpoint},
		{"mistyped services", "[default]\nservices=mine\n" + keys, "", "", "no section [services mine]"},
		{"console login", "[default]\nlogin_session=x", "", "", "export-credentials"},
	} {
		t.Run(c.what, func(t *testing.T) {
			clearAWS(t, map[string]string{"config": c.config, "credentials": c.credentials})
			for v := range strings.FieldsSeq(c.env) {
				name, value, _ := strings.Cut(v, "=")
				t.Setenv(name, value)
			}
			s, err := S3ConfigFromEnv()
			if got := fmt.Sprintf("%s region=%s key=%s token=%s until=%d %v", s.Endpoint, s.Region, s.AccessKey, s.SessionToken, s.Expires.Year(), err); !strings.Contains(got, c.want) {
				t.Error(got)
			}
		})
	}
}

// The token has expired, so no request is made. That it is found shows that the settings have arrived.
func TestAWSSingleSignOnSettings(t *testing.T) {
	const start, role = "https://a.example/start/#/", "[default]\nSSO_ACCOUNT_ID=1\nsso_role_name=r\n"
	for cached, config := range map[string]string{start: role + "sso_start_url=" + start, "mine": inUTF16(t, role+"sso_session=mine\n[sso-session mine]\nsso_region=r\n")} {
		clearAWS(t, map[string]string{"config": config})
		dir := filepath.Join(os.Getenv("HOME"), ".aws/sso/cache")
		ok(t, os.MkdirAll(dir, 0o700))
		ok(t, os.WriteFile(fmt.Sprintf("%s/%x.json", dir, sha1.Sum([]byte(cached))), []byte(`{"expiresAt":"2001-01-01T00:00:00Z"}`), 0o600))
		if _, err := readS3Config(); err == nil || !strings.Contains(err.Error(), "token is expired") {
			t.Errorf("%s: %v", cached, err)
		}
	}
}

func TestCABundleInUTF16(t *testing.T) {
	bundle := filepath.Join(startMockAWS(t, "", "AWS_PROFILE=user").dir, "ca")
	pem, err := os.ReadFile(bundle)
	ok(t, err)
	ok(t, os.WriteFile(bundle, []byte(inUTF16(t, string(pem))), 0o600))
	b, err := OpenS3("s3://disks")
	ok(t, err)
	ok(t, b.Put(t.Context(), "x", nil))
}
