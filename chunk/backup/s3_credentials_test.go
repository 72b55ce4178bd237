package backup

import (
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

// mockAWS is S3, the token service, and the services for the roles of containers and machines. The
// access keys that it issues say how they were obtained.
type mockAWS struct {
	*httptest.Server
	dir string

	mu       sync.Mutex
	signer   string // of the last upload
	requests int
}

var signedBy = regexp.MustCompile(`Credential=([^/]*)/|$`)

func (m *mockAWS) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.requests++
	signer := signedBy.FindStringSubmatch(r.Header.Get("Authorization"))[1]
	const keys = `{"Code":"Success","AccessKeyId":%q,"SecretAccessKey":"s","Token":"t","Expiration":"2100-01-01T00:00:00Z"}`
	var reply string
	switch path := r.URL.Path; {
	case r.FormValue("RoleArn") == "denied":
		w.WriteHeader(http.StatusForbidden)
		reply = "<Error><Code>AccessDenied</Code><Message>not this role</Message></Error>"
	case r.Method == http.MethodPost:
		reply = fmt.Sprintf(`<%[1]sResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><%[1]sResult><Credentials><AccessKeyId>%s-by-%s</AccessKeyId>`+
			`<SecretAccessKey>s</SecretAccessKey><Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></%[1]sResult></%[1]sResponse>`,
			r.FormValue("Action"), r.FormValue("RoleArn"), signer+r.FormValue("WebIdentityToken")+r.FormValue("ExternalId"))
	case path == "/container":
		reply = fmt.Sprintf(keys, "container-by-"+r.Header.Get("Authorization"))
	case path == credentials.TokenPath, path == credentials.DefaultIAMSecurityCredsPath:
		reply = "machine"
	case path == credentials.DefaultIAMSecurityCredsPath+"machine":
		reply = fmt.Sprintf(keys, "machine")
	default:
		m.signer = signer
	}
	_, _ = w.Write([]byte(reply)) // the client reports a failure
}

// startMockAWS points every endpoint at a mock. In config and env, URL is its address and DIR a directory
// with a token, its certificate and two programs.
func startMockAWS(t *testing.T, config, env string) *mockAWS {
	t.Helper()
	m := &mockAWS{dir: t.TempDir()}
	m.Server = httptest.NewTLSServer(m)
	t.Cleanup(m.Close)
	const program = "#!/bin/sh\n[ \"$1\" != fail ] || { echo locked >&2; exit 1; }\necho '{\"Version\":1,\"AccessKeyId\":\"program'$#'\",\"SecretAccessKey\":\"s\"}'\n"
	for name, text := range map[string]string{"token": "token", "keys": program, "my keys": program,
		"ca": string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: m.Certificate().Raw}))} {
		if err := os.WriteFile(filepath.Join(m.dir, name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	expand := strings.NewReplacer("=URL", "="+m.URL, "DIR", m.dir).Replace
	clearAWS(t, map[string]string{"config": expand("[default]\n" + config), "credentials": "[user]\naws_access_key_id=user\naws_secret_access_key=s\n"})
	for v := range strings.FieldsSeq(expand("AWS_ENDPOINT_URL=URL AWS_ENDPOINT_URL_STS=URL AWS_EC2_METADATA_SERVICE_ENDPOINT=URL AWS_EC2_METADATA_DISABLED= " +
		"AWS_REGION=r AWS_CA_BUNDLE=DIR/ca " + env)) {
		name, value, _ := strings.Cut(v, "=")
		t.Setenv(name, value)
	}
	return m
}

func TestS3CredentialSources(t *testing.T) {
	const web, container = "AWS_WEB_IDENTITY_TOKEN_FILE=DIR/token AWS_ROLE_ARN=", "AWS_CONTAINER_CREDENTIALS_FULL_URI=URL/container AWS_CONTAINER_AUTHORIZATION_TOKEN"
	for _, c := range []struct{ what, config, env, signer, refused string }{
		{what: "machine", signer: "machine"},
		{what: "container", env: container + "=word", signer: "container-by-word"},
		{what: "pod identity", env: container + "_FILE=DIR/token", signer: "container-by-token"},
		{what: "web identity", env: web + "pod", signer: "pod-by-token"},
		{what: "web identity of a profile", config: "role_arn=a\nweb_identity_token_file=DIR/token", signer: "a-by-token"},
		{what: "keys precede roles", env: web + "pod AWS_PROFILE=user", signer: "user"},
		{what: "role", config: "role_arn=a\nsource_profile=user\nexternal_id=7", signer: "a-by-user7"},
		{what: "role with own keys", config: "role_arn=a\nsource_profile=default\naws_access_key_id=own\naws_secret_access_key=s", signer: "a-by-own"},
		{what: "two roles", config: "role_arn=a\nsource_profile=b\n[profile b]\nrole_arn=b\ncredential_source=Ec2InstanceMetadata", signer: "a-by-b-by-machine"},
		{what: "program", config: "credential_process=DIR/keys", signer: "program0"},
		{what: "quoted program", config: `credential_process="DIR/my keys"`, signer: "program0"},
		{what: "quoted arguments", config: `credential_process="DIR/my keys" --for='a b' c`, signer: "program2"},
		{what: "bundle of a profile", config: "ca_bundle=DIR/ca", env: "AWS_CA_BUNDLE=", signer: "machine"},

		{what: "no bundle", env: "AWS_CA_BUNDLE= AWS_PROFILE=user", refused: "set AWS_CA_BUNDLE"},
		{what: "bad bundle", env: "AWS_CA_BUNDLE=DIR/token", refused: "no certificate in PEM format"},
		{what: "machine is off", env: "AWS_EC2_METADATA_DISABLED=true", refused: "profile default has none; no web identity or container role is set"},
		{what: "mistyped profile", env: "AWS_PROFILE=usr", refused: "profile usr has none"},
		{what: "denied web identity", env: web + "denied", refused: "AWS_WEB_IDENTITY_TOKEN_FILE, at https://"},
		{what: "denied role", config: "role_arn=denied\nsource_profile=user", refused: "not this role"},
		{what: "role without a source", config: "role_arn=a", refused: "needs a source_profile"},
		{what: "loop", config: "role_arn=a\nsource_profile=b\n[profile b]\nrole_arn=b\nsource_profile=default", refused: "loop"},
		{what: "MFA", config: "role_arn=a\nsource_profile=user\nmfa_serial=1", refused: "MFA"},
		{what: "endless program", config: "credential_process=yes", refused: "more than 1 MiB"},
		{what: "failing program", config: "credential_process=DIR/keys fail", refused: "locked"},
	} {
		t.Run(c.what, func(t *testing.T) {
			m := startMockAWS(t, c.config, c.env)
			b, err := OpenS3("s3://disks")
			if err == nil {
				err = b.Put(t.Context(), "x", nil)
			}
			m.Close()
			if m.signer != c.signer || (err == nil) != (c.refused == "") || err != nil && !strings.Contains(err.Error(), c.refused) {
				t.Errorf("signed by %q: %v", m.signer, err)
			}
		})
	}
}

// The credentials of a registered repository may be a tenant's. Leaving them out must not select the host's.
func TestS3WithoutKeysUsesNoRole(t *testing.T) {
	m := startMockAWS(t, "", "")
	_, err := OpenS3With("s3://disks", S3Config{Endpoint: m.URL, Region: "r"})
	if m.Close(); err == nil || m.requests > 0 {
		t.Errorf("%d requests, %v", m.requests, err)
	}
}

func TestS3GivesUpOnSilentInstanceService(t *testing.T) {
	silent := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	defer silent.Close()
	startMockAWS(t, "", "AWS_EC2_METADATA_SERVICE_ENDPOINT="+silent.URL)
	if _, err := OpenS3("s3://disks"); err == nil || !strings.Contains(err.Error(), "the machine's role, at "+silent.URL) {
		t.Error(err)
	}
}

// This only compares addresses, and makes no request.
func TestInstanceServiceIsOnlyForAWS(t *testing.T) {
	clearAWS(t, nil)
	t.Setenv("AWS_EC2_METADATA_DISABLED", "")
	for host, want := range map[string]bool{"s3.amazonaws.com": true, "s3.cn-north-1.amazonaws.com.cn:443": true, "s3.example": false, "s3.amazonaws.com.example": false} {
		if _, err := instanceService(&url.URL{Host: host}); (err == nil) != want {
			t.Errorf("%s: %v", host, err)
		}
	}
}

func TestKeySourceRenews(t *testing.T) {
	now, id := time.Now(), "first"
	s := &keySource{wait: sourceWait, renew: credentials.Expiry{CurrentTime: func() time.Time { return now }}}
	s.fetch = func(*credentials.CredContext) (credentials.Value, error) {
		return credentials.Value{AccessKeyID: id, SecretAccessKey: "s", Expiration: now.Add(time.Hour)}, nil
	}
	keys := credentials.New(s)
	for _, step := range []struct {
		minutes       time.Duration
		offered, want string
	}{{0, "first", "first"}, {10, "second", "first"}, {40, "", "first"}, {9, "second", "second"}} {
		now, id = now.Add(step.minutes*time.Minute), step.offered
		if v, err := keys.GetWithContext(nil); err != nil || v.AccessKeyID != step.want {
			t.Errorf("%+v: %q, %v", step, v.AccessKeyID, err)
		}
	}
}
