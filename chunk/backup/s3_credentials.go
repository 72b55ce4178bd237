// This file finds S3 credentials where the AWS CLI does: in the environment, in a profile, or as the
// role of the pod, container or machine. Only OpenS3 uses it, never a registered repository.

package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"gopkg.in/ini.v1"

	"github.com/cairnstore/cairn/proto/status"
)

const (
	sourceWait   = 2 * time.Minute // for one source of credentials; a program may ask its user
	instanceWait = 2 * time.Second // for the instance metadata service, which most machines lack
	roleChainMax = 8               // profiles that name each other with source_profile
)

const exportAdvice = "set the variables that `aws configure export-credentials --format env` prints"

// keySource is one source of credentials. It renews those that expire.
type keySource struct {
	name  string // for errors
	wait  time.Duration
	fetch fetchFunc
	via   http.RoundTripper

	renew credentials.Expiry
	last  credentials.Value
}

type fetchFunc func(*credentials.CredContext) (credentials.Value, error)

// Retrieve implements credentials.Provider.
func (s *keySource) Retrieve() (credentials.Value, error) { return s.RetrieveWithCredContext(nil) }

// RetrieveWithCredContext implements credentials.Provider. If a renewal fails, the previous credentials
// are used while they last.
func (s *keySource) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	ctx := context.Background()
	if cc != nil && cc.Context != nil {
		ctx = cc.Context
	}
	ctx, cancel := context.WithTimeout(ctx, s.wait)
	defer cancel()
	v, err := s.fetch(&credentials.CredContext{Client: &http.Client{Transport: s3Transport{s.via}}, Context: ctx})
	if err == nil && (v.AccessKeyID == "" || v.SecretAccessKey == "") {
		err = errors.New("the access key or the secret key is missing")
	}
	if err == nil {
		s.last = v
	} else if !time.Now().Before(s.last.Expiration) {
		return credentials.Value{}, fmt.Errorf("%s: %w", s.name, err)
	}
	s.renew.SetExpiration(s.last.Expiration, credentials.DefaultExpiryWindow)
	return s.last, nil
}

// IsExpired implements credentials.Provider.
func (s *keySource) IsExpired() bool { return !s.last.Expiration.IsZero() && s.renew.IsExpired() }

// keyFinder chooses a source of credentials.
type keyFinder struct {
	s3Config
	sts string // endpoint of the token service
}

// findKeys returns the credentials of the first source that is configured, and has asked it once. If
// that source fails, no other is tried: it would have another identity.
func findKeys(c s3Config, p profile) (*credentials.Credentials, error) {
	_, sts := p.endpoint("sts")
	sts, _, _ = strings.Cut(sts, "?addressing=")
	f := keyFinder{c, cmp.Or(sts, defaultSTS(c.region))}
	s, err := f.fromEnvironment()
	if s == nil && err == nil {
		s, err = f.fromProfile(p, 0)
	}
	if err != nil {
		return nil, status.Errorf(status.Invalid, "no S3 credentials: %v", err)
	}
	advice := ""
	if s == nil {
		advice = fmt.Sprintf("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE; profile %s has none; ", p.name)
		if s, err = f.ownRole(); err != nil {
			return nil, status.Errorf(status.Invalid, "no S3 credentials: %s%v", advice, err)
		}
	}
	keys := credentials.New(s)
	if _, err := keys.GetWithContext(nil); err != nil {
		return nil, status.Errorf(status.Invalid, "no S3 credentials: %s%v", advice, err)
	}
	return keys, nil
}

func defaultSTS(region string) string {
	switch {
	case region == "":
		return credentials.DefaultSTSRoleEndpoint
	case strings.HasPrefix(region, "cn-"):
		return "https://sts." + region + ".amazonaws.com.cn"
	}
	return "https://sts." + region + ".amazonaws.com"
}

func (f keyFinder) source(name string, fetch fetchFunc) *keySource {
	return &keySource{name: name, wait: sourceWait, fetch: fetch, via: f.transport}
}

// fromEnvironment returns nil if the environment has no keys.
func (f keyFinder) fromEnvironment() (*keySource, error) {
	id, secret := env("AWS_ACCESS_KEY_ID", "AWS_ACCESS_KEY"), env("AWS_SECRET_ACCESS_KEY", "AWS_SECRET_KEY")
	switch {
	case id == "" && secret == "":
		return nil, nil
	case secret == "":
		return nil, errors.New("AWS_ACCESS_KEY_ID is set, and AWS_SECRET_ACCESS_KEY is not: both are needed (export them)")
	case id == "":
		return nil, errors.New("AWS_SECRET_ACCESS_KEY is set, and AWS_ACCESS_KEY_ID is not: both are needed (export them)")
	}
	v := credentials.Value{AccessKeyID: id, SecretAccessKey: secret, SessionToken: env("AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN")}
	if until := env("AWS_CREDENTIAL_EXPIRATION"); until != "" && v.SessionToken != "" {
		var err error
		if v.Expiration, err = time.Parse(time.RFC3339, until); err != nil {
			return nil, fmt.Errorf("AWS_CREDENTIAL_EXPIRATION %q is not a valid time: write it like 2030-01-31T12:00:00Z, or unset it", until)
		}
	}
	return f.fixed("the environment", v), nil
}

func (f keyFinder) fixed(name string, v credentials.Value) *keySource {
	v.SignerType = credentials.SignatureV4
	return f.source(name, func(*credentials.CredContext) (credentials.Value, error) { return v, nil })
}

// fromProfile returns nil if a profile says nothing about credentials. depth counts the profiles that
// have led to it.
func (f keyFinder) fromProfile(p profile, depth int) (*keySource, error) {
	switch {
	case p.own() == nil && p.name != "default":
		return nil, fmt.Errorf("profile %s has none: it is in neither the AWS config file nor the credentials file", p.name)
	case p.get("role_arn") == "", depth > 0 && p.get("aws_access_key_id") != "":
		return f.profileKeys(p), nil
	}
	name := fmt.Sprintf("role %s of profile %s, at %s", p.get("role_arn"), p.name, f.sts)
	if file := p.get("web_identity_token_file"); file != "" {
		web := &credentials.STSWebIdentity{STSEndpoint: f.sts, RoleARN: p.get("role_arn")}
		credentials.WithWebIdentityTokenFile(file)(web)
		return f.source(name, web.RetrieveWithCredContext), nil
	}
	base, err := f.roleBase(p, depth)
	if err != nil {
		return nil, fmt.Errorf("profile %s cannot assume its role: %w", p.name, err)
	}
	seconds, err := strconv.Atoi(cmp.Or(p.get("duration_seconds"), "0"))
	if err != nil {
		return nil, fmt.Errorf("duration_seconds of profile %s is not a number", p.name)
	}
	return f.source(name, func(cc *credentials.CredContext) (credentials.Value, error) {
		v, err := base.RetrieveWithCredContext(cc)
		if err != nil {
			return v, err
		}
		role := credentials.STSAssumeRole{STSEndpoint: f.sts, Options: credentials.STSAssumeRoleOptions{
			AccessKey: v.AccessKeyID, SecretKey: v.SecretAccessKey, SessionToken: v.SessionToken,
			Location: cmp.Or(f.region, "us-east-1"), DurationSeconds: seconds, RoleARN: p.get("role_arn"),
			RoleSessionName: cmp.Or(p.get("role_session_name"), "cairn"), ExternalID: p.get("external_id")}}
		return role.RetrieveWithCredContext(cc)
	}), nil
}

// roleBase returns the credentials with which a profile assumes its role.
func (f keyFinder) roleBase(p profile, depth int) (s *keySource, err error) {
	from, kind := p.get("source_profile"), p.get("credential_source")
	switch {
	case p.get("mfa_serial") != "":
		return nil, errors.New("cairn cannot ask for an MFA code: " + exportAdvice)
	case depth >= roleChainMax:
		return nil, fmt.Errorf("the source_profile settings form a loop, or a chain of more than %d", roleChainMax)
	case from == p.name:
		s = f.profileKeys(p)
	case from != "":
		s, err = f.fromProfile(profile{from, p.sections}, depth+1)
	case kind == "EcsContainer", kind == "Ec2InstanceMetadata":
		s, err = f.ownRole()
	}
	if s == nil && err == nil {
		err = errors.New("it needs a source_profile that has credentials, or the credential_source EcsContainer or Ec2InstanceMetadata")
	}
	return s, err
}

// profileKeys returns a profile's own keys, its single sign-on or its program, or nil.
func (f keyFinder) profileKeys(p profile) *keySource {
	none := "profile " + p.name + " has none"
	switch id, secret := p.get("aws_access_key_id"), p.get("aws_secret_access_key"); {
	case id+secret != "":
		return f.fixed(none, credentials.Value{AccessKeyID: id, SecretAccessKey: secret, SessionToken: cmp.Or(p.get("aws_session_token"), p.get("aws_security_token"))})
	case p.get("sso_role_name")+p.get("sso_session")+p.get("sso_start_url") != "":
		return f.source(none, p.signOn)
	case p.get("credential_process") != "":
		return f.source("credential_process of profile "+p.name, func(cc *credentials.CredContext) (credentials.Value, error) {
			return runCredentialProcess(cc.Context, p.get("credential_process"))
		})
	case p.get("login_session") != "":
		return f.source(none, func(*credentials.CredContext) (credentials.Value, error) {
			return credentials.Value{}, errors.New("cairn cannot use the session of `aws login`: " + exportAdvice)
		})
	}
	return nil
}

// signOn returns the credentials of a profile's single sign-on. The S3 library takes those settings, of which none is
// a secret, only from a file in its own dialect.
func (p profile) signOn(cc *credentials.CredContext) (v credentials.Value, err error) {
	out, session := ini.Empty(), p.sections[sectionName{"sso-session", p.get("sso_session")}]
	for _, key := range []string{"sso_session", "sso_start_url", "sso_region", "sso_account_id", "sso_role_name"} {
		out.Section("default").Key(key).SetValue(cmp.Or(session.get(key), p.get(key)))
	}
	file, err := os.CreateTemp("", "cairn-")
	if err != nil {
		return v, err
	}
	defer func() { err = errors.Join(err, file.Close(), os.Remove(file.Name())) }()
	if _, err := out.WriteTo(file); err != nil {
		return v, err
	}
	return (&credentials.FileAWSCredentials{Filename: file.Name(), Profile: "default"}).RetrieveWithCredContext(cc)
}

// ownRole returns the role of this pod, container or machine.
func (f keyFinder) ownRole() (*keySource, error) {
	if env("AWS_WEB_IDENTITY_TOKEN_FILE") != "" {
		return f.source("AWS_WEB_IDENTITY_TOKEN_FILE, at "+f.sts, (&credentials.IAM{Endpoint: f.sts}).RetrieveWithCredContext), nil
	}
	var s *keySource
	if env("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI") != "" {
		s = f.source("the container's role (AWS_CONTAINER_CREDENTIALS_…)", (&credentials.IAM{}).RetrieveWithCredContext)
	} else {
		at, err := instanceService(f.endpoint)
		if err != nil {
			return nil, fmt.Errorf("no web identity or container role is set, and the machine's role was not tried, because %w", err)
		}
		s = f.source("the machine's role, at "+at, (&credentials.IAM{Endpoint: at}).RetrieveWithCredContext)
		s.wait = instanceWait
	}
	direct := f.transport.Clone()
	direct.Proxy = nil // which would answer with its own role
	s.via = direct
	return s, nil
}

// instanceService returns the address of the instance metadata service, or why it is not to be asked.
// Only AWS accepts the role of an EC2 machine, so no other S3 endpoint waits for it or sees its token.
func instanceService(s3 *url.URL) (string, error) {
	switch at := env("AWS_EC2_METADATA_SERVICE_ENDPOINT"); {
	case strings.EqualFold(env("AWS_EC2_METADATA_DISABLED"), "true"):
		return "", errors.New("AWS_EC2_METADATA_DISABLED is set")
	case at != "":
		return strings.TrimSuffix(at, "/"), nil
	case strings.HasSuffix(strings.TrimSuffix(s3.Hostname(), ".cn"), ".amazonaws.com"):
		return credentials.DefaultIAMRoleEndpoint, nil
	}
	return "", fmt.Errorf("%s is not at AWS", s3.Host)
}

const maxProcessOutput = 1 << 20

// processOutput fails beyond maxProcessOutput, which closes the program's pipe.
type processOutput []byte

func (o *processOutput) Write(p []byte) (int, error) {
	if *o = append(*o, p...); len(*o) > maxProcessOutput {
		return 0, status.TooBig
	}
	return len(p), nil
}

// runCredentialProcess runs a program, without a shell. The S3 library cannot run one that has no
// arguments, or quoted ones.
func runCredentialProcess(ctx context.Context, line string) (v credentials.Value, err error) {
	args := words(line)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.WaitDelay = time.Second
	var out, said processOutput
	cmd.Stdout, cmd.Stderr = &out, &said
	if err = cmd.Run(); len(out) > maxProcessOutput || len(said) > maxProcessOutput {
		return v, fmt.Errorf("%s has printed more than 1 MiB", args[0])
	}
	if _, ok := errors.AsType[*exec.ExitError](err); ok {
		return v, fmt.Errorf("%s failed (%w): %.200q", args[0], err, strings.TrimSpace(string(said)))
	}
	if err != nil && !errors.Is(err, exec.ErrWaitDelay) { // it may have started an agent
		return v, err
	}
	if json.Unmarshal(out, &v) != nil { // the error might quote a secret
		return v, fmt.Errorf("%s did not print credentials as JSON", args[0])
	}
	v.SignerType = credentials.SignatureV4
	return v, nil
}
