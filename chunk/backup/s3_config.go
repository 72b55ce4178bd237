package backup

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"gopkg.in/ini.v1"

	"github.com/cairnstore/cairn/proto/status"
)

// S3Config is an S3 endpoint and the credentials for it.
type S3Config struct {
	Endpoint                           string // https://HOST[:PORT]; empty for AWS
	Region                             string // if empty, the server is queried
	AccessKey, SecretKey, SessionToken string
}

// S3ConfigFromEnv returns the configuration that OpenS3 would use.
func S3ConfigFromEnv() (S3Config, error) {
	c, err := readS3Config()
	if err != nil {
		return S3Config{}, err
	}
	v, err := c.keys.GetWithContext(&credentials.CredContext{Client: http.DefaultClient})
	return S3Config{c.endpoint.String(), c.region, v.AccessKeyID, v.SecretAccessKey, v.SessionToken}, err
}

func (c S3Config) parse() (s3Config, error) {
	if c.AccessKey == "" || c.SecretKey == "" {
		return s3Config{}, status.Errorf(status.Invalid, "no S3 credentials: both an access key and a secret key are needed")
	}
	at, err := parseEndpoint("the endpoint", cmp.Or(c.Endpoint, defaultEndpoint))
	return s3Config{at, c.Region, credentials.NewStaticV4(c.AccessKey, c.SecretKey, c.SessionToken)}, err
}

// s3Config holds the S3 endpoint and credentials. Like the AWS CLI, cairn reads them from the
// environment, and otherwise from the profile in ~/.aws/config and ~/.aws/credentials.
type s3Config struct {
	endpoint *url.URL
	region   string // if empty, the server is queried
	keys     *credentials.Credentials
}

func readS3Config() (c s3Config, err error) {
	p, err := readProfile()
	if err != nil {
		return c, err
	}
	from, at := "AWS_ENDPOINT_URL_S3", env("AWS_ENDPOINT_URL_S3")
	if at == "" {
		from, at = "AWS_ENDPOINT_URL", env("AWS_ENDPOINT_URL")
	}
	if at == "" {
		from, at = "endpoint_url of profile "+p.name, p.endpoint()
	}
	at = cmp.Or(at, defaultEndpoint)
	if c.endpoint, err = parseEndpoint(from, at); err != nil {
		return c, err
	}
	if c.region = env("AWS_REGION", "AWS_DEFAULT_REGION"); c.region == "" {
		c.region = p.get("region")
	}
	c.keys, err = p.keys()
	return c, err
}

// env returns the first of the variables that is set, without surrounding white space such as a
// trailing newline.
func env(names ...string) string {
	for _, n := range names {
		if v := strings.TrimSpace(os.Getenv(n)); v != "" {
			return v
		}
	}
	return ""
}

func parseEndpoint(from, at string) (*url.URL, error) {
	u, err := url.Parse(at)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, status.Errorf(status.Invalid, "%s %q is not a valid S3 endpoint: use https://HOST[:PORT]", from, at)
	}
	if strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.User != nil {
		return nil, status.Errorf(status.Invalid, "%s %s must contain only a host: use %s://%s, and give the bucket as s3://BUCKET", from, u.Redacted(), u.Scheme, u.Host)
	}
	return u, nil
}

// profile is a named profile in the AWS configuration files, which may be missing.
type profile struct {
	name  string
	files *ini.File
}

func readProfile() (p profile, err error) {
	if p.name = env("AWS_PROFILE", "AWS_DEFAULT_PROFILE"); p.name == "" {
		p.name = "default"
	}
	place := func(variable, name string) string {
		if f := env(variable); f != "" {
			return f
		}
		home, err := os.UserHomeDir()
		if err != nil {
			return "" // no home directory, so no file
		}
		return filepath.Join(home, ".aws", name)
	}
	p.files, err = ini.LoadSources(ini.LoadOptions{Loose: true, AllowNestedValues: true, SkipUnrecognizableLines: true},
		place("AWS_CONFIG_FILE", "config"), place("AWS_SHARED_CREDENTIALS_FILE", "credentials"))
	if err != nil {
		return p, status.Errorf(status.Invalid, "cannot read the AWS config and credentials files for AWS_PROFILE: %v", err)
	}
	return p, nil
}

func (p profile) get(key string) string {
	for _, section := range []string{p.name, "profile " + p.name} {
		if s, err := p.files.GetSection(section); err == nil && s.HasKey(key) {
			return strings.TrimSpace(s.Key(key).String())
		}
	}
	return ""
}

// endpoint returns the profile's S3 endpoint, or else its endpoint for all services.
func (p profile) endpoint() string {
	if s, err := p.files.GetSection("services " + p.get("services")); err == nil {
		for _, line := range s.Key("s3").NestedValues() {
			if k, v, _ := strings.Cut(line, "="); strings.TrimSpace(k) == "endpoint_url" {
				return strings.TrimSpace(v)
			}
		}
	}
	return p.get("endpoint_url")
}

// keys returns the credentials from the environment, or else from the profile.
func (p profile) keys() (*credentials.Credentials, error) {
	id, secret := env("AWS_ACCESS_KEY_ID", "AWS_ACCESS_KEY"), env("AWS_SECRET_ACCESS_KEY", "AWS_SECRET_KEY")
	switch {
	case id != "" && secret != "":
		return credentials.NewStaticV4(id, secret, env("AWS_SESSION_TOKEN")), nil
	case id != "":
		return nil, status.Errorf(status.Invalid, "AWS_ACCESS_KEY_ID is set, and AWS_SECRET_ACCESS_KEY is not: both are needed (export them)")
	case secret != "":
		return nil, status.Errorf(status.Invalid, "AWS_SECRET_ACCESS_KEY is set, and AWS_ACCESS_KEY_ID is not: both are needed (export them)")
	}
	keys := credentials.NewFileAWSCredentials("", p.name)
	v, err := keys.GetWithContext(&credentials.CredContext{Client: http.DefaultClient})
	if err == nil && v.AccessKeyID != "" {
		return keys, nil
	}
	why := ""
	if env("AWS_PROFILE", "AWS_DEFAULT_PROFILE") != "" {
		if why = fmt.Sprintf("; profile %s has none", p.name); err != nil {
			why += fmt.Sprintf(" (%v)", err)
		}
	}
	return nil, status.Errorf(status.Invalid, "no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE%s", why)
}
