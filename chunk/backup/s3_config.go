package backup

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/status"
)

// S3Config is an S3 endpoint and the credentials for it.
type S3Config struct {
	Endpoint                           string // https://HOST[:PORT][?addressing=virtual|path]; empty for AWS
	Region                             string // if empty, the server is queried
	AccessKey, SecretKey, SessionToken string
	Expires                            time.Time // of temporary credentials, if known
}

// S3ConfigFromEnv returns the configuration that OpenS3 would use.
func S3ConfigFromEnv() (S3Config, error) {
	c, err := readS3Config()
	if err != nil {
		return S3Config{}, err
	}
	v, err := c.keys.GetWithContext(nil)
	return S3Config{c.endpoint.String(), c.region, v.AccessKeyID, v.SecretAccessKey, v.SessionToken, v.Expiration}, err
}

func (c S3Config) parse() (s3Config, error) {
	if c.AccessKey == "" || c.SecretKey == "" {
		return s3Config{}, status.Errorf(status.Invalid, "no S3 credentials: both an access key and a secret key are needed")
	}
	at, err := parseEndpoint("the endpoint", cmp.Or(c.Endpoint, defaultEndpoint))
	if err != nil {
		return s3Config{}, err
	}
	transport, err := minio.DefaultTransport(at.Scheme == "https")
	return s3Config{at, c.Region, credentials.NewStaticV4(c.AccessKey, c.SecretKey, c.SessionToken), transport}, err
}

// s3Config holds the S3 endpoint and credentials. Like the AWS CLI, cairn reads them from the
// environment, and otherwise from the profile in ~/.aws/config and ~/.aws/credentials.
type s3Config struct {
	endpoint  *url.URL
	region    string // if empty, the server is queried
	keys      *credentials.Credentials
	transport *http.Transport
}

func readS3Config() (c s3Config, err error) {
	p, err := readProfile()
	if err != nil {
		return c, err
	}
	from, at := p.endpoint("s3")
	at = cmp.Or(at, defaultEndpoint)
	if c.endpoint, err = parseEndpoint(from, at); err != nil {
		return c, err
	}
	if c.endpoint.RawQuery == "" && p.own().nested("s3", "addressing_style") == "virtual" && net.ParseIP(c.endpoint.Hostname()) == nil {
		c.endpoint.RawQuery = virtualAddressing
	}
	if c.region = env("AWS_REGION", "AWS_DEFAULT_REGION"); c.region == "" {
		c.region = p.get("region")
	}
	if c.transport, err = transportWith(cmp.Or(env("AWS_CA_BUNDLE"), p.get("ca_bundle"))); err != nil {
		return c, err
	}
	c.keys, err = findKeys(c, p)
	return c, err
}

// transportWith returns a transport that trusts the certificates in a file, if one is named, as well
// as the system's.
func transportWith(bundle string) (*http.Transport, error) {
	t, err := minio.DefaultTransport(true)
	if err != nil || bundle == "" {
		return t, err
	}
	pem, err := text.ReadFile(bundle)
	if err != nil {
		return nil, status.Errorf(status.Invalid, "cannot read AWS_CA_BUNDLE, or the profile's ca_bundle: %v", err)
	}
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	if !roots.AppendCertsFromPEM(pem) {
		return nil, status.Errorf(status.Invalid, "%s has no certificate in PEM format: correct AWS_CA_BUNDLE, or the profile's ca_bundle", bundle)
	}
	t.TLSClientConfig = &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: roots}
	return t, nil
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

const virtualAddressing = "addressing=virtual"

// addressing has the queries that an endpoint may have. Earlier releases refuse any query.
var addressing = map[string]minio.BucketLookupType{"": minio.BucketLookupAuto, virtualAddressing: minio.BucketLookupDNS, "addressing=path": minio.BucketLookupPath}

func parseEndpoint(from, at string) (*url.URL, error) {
	u, err := url.Parse(at)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, status.Errorf(status.Invalid, "%s %q is not a valid S3 endpoint: use https://HOST[:PORT]", from, at)
	}
	if strings.Trim(u.Path, "/") != "" || u.User != nil {
		return nil, status.Errorf(status.Invalid, "%s %s must contain only a host: use %s://%s, and give the bucket as s3://BUCKET", from, u.Redacted(), u.Scheme, u.Host)
	}
	if _, ok := addressing[u.RawQuery]; !ok {
		return nil, status.Errorf(status.Invalid, "%s %s has an unknown option: use ?addressing=virtual, ?addressing=path or none", from, u)
	}
	if u.RawQuery == virtualAddressing && net.ParseIP(u.Hostname()) != nil {
		return nil, status.Errorf(status.Invalid, "%s %s is an IP address: virtual-hosted addressing needs a host name", from, u)
	}
	return u, nil
}
