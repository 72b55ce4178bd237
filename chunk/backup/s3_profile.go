// This file reads the AWS config and credentials files, in the dialect of the AWS CLI.

package backup

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
	"syscall"

	"gopkg.in/ini.v1"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/status"
)

// profile is a named profile in the AWS files, which may be missing.
type profile struct {
	name     string
	sections map[sectionName]settings
}

// sectionName has the kind profile, services or sso-session.
type sectionName struct{ kind, name string }

type settings map[string]*ini.Key

// get returns a value as it is written. Key.String would expand %(name)s.
func (s settings) get(key string) string {
	if s[key] == nil {
		return ""
	}
	return s[key].Value()
}

// nested returns a setting that is indented below the name of a service.
func (s settings) nested(service, key string) string {
	if s[service] != nil {
		for _, line := range s[service].NestedValues() {
			if k, v, _ := strings.Cut(line, "="); strings.TrimSpace(k) == key {
				return strings.TrimSpace(v)
			}
		}
	}
	return ""
}

func readProfile() (profile, error) {
	p := profile{cmp.Or(env("AWS_PROFILE", "AWS_DEFAULT_PROFILE"), "default"), map[sectionName]settings{}}
	for _, path := range []string{cmp.Or(env("AWS_CONFIG_FILE"), "~/.aws/config"), cmp.Or(env("AWS_SHARED_CREDENTIALS_FILE"), "~/.aws/credentials")} {
		if err := p.addFile(path); err != nil {
			return p, status.Errorf(status.Invalid, "cannot read %s for AWS_PROFILE: %v", path, err)
		}
	}
	if name := p.get("services"); name != "" && p.sections[sectionName{"services", name}] == nil {
		return p, status.Errorf(status.Invalid, "the AWS config file has no section [services %s], which profile %s names: add it, or correct the name", name, p.name)
	}
	return p, nil
}

var (
	// In awsDialect, names ignore case and values are literal.
	awsDialect = ini.LoadOptions{InsensitiveKeys: true, IgnoreInlineComment: true, IgnoreContinuation: true, PreserveSurroundedQuote: true,
		AllowNestedValues: true, SkipUnrecognizableLines: true}
	// rawQuote matches a value that begins with one of the parser's own quotes, which no option turns off.
	rawQuote = lazy.Regexp("(?m)^([^=:\n]*[=:][ \t]*)((?:`|\"\"\").*?)[ \t\r]*$")
)

// maxAWSFile is room for some 20,000 profiles, in bytes. The parser takes about a hundred times a file's size.
const maxAWSFile = 4 << 20

// addFile lets the settings of a file override those of earlier ones. A profile's keys come from one file.
func (p profile) addFile(path string) error {
	if rest, ok := strings.CutPrefix(path, "~/"); ok {
		home, err := os.UserHomeDir()
		if err != nil {
			return nil // no home directory, so no file
		}
		path = home + "/" + rest
	}
	content, err := text.ReadFileUpTo(path, maxAWSFile)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) || errors.Is(err, syscall.EISDIR) {
		return nil
	} else if err != nil {
		return err
	}
	file, err := ini.LoadSources(awsDialect, rawQuote().ReplaceAll(content, []byte("$1`$2`")))
	if err != nil {
		return err
	}
	for _, section := range file.Sections() {
		name := sectionName{"profile", section.Name()}
		if w := words(section.Name()); len(w) == 2 && slices.Contains([]string{"profile", "services", "sso-session"}, w[0]) {
			name = sectionName{w[0], w[1]}
		}
		if p.sections[name] == nil {
			p.sections[name] = settings{}
		}
		if slices.Contains(section.KeyStrings(), "aws_access_key_id") {
			delete(p.sections[name], "aws_session_token")
			delete(p.sections[name], "aws_security_token")
		}
		for _, key := range section.Keys() {
			p.sections[name][key.Name()] = key
		}
	}
	return nil
}

// own returns nil if the profile does not exist.
func (p profile) own() settings { return p.sections[sectionName{"profile", p.name}] }

func (p profile) get(key string) string { return p.own().get(key) }

// endpoint returns the endpoint that is configured for a service, or else for all services, and the setting that has it.
func (p profile) endpoint(service string) (from, at string) {
	if strings.EqualFold(cmp.Or(env("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"), p.get("ignore_configured_endpoint_urls")), "true") {
		return "", ""
	}
	for _, variable := range []string{"AWS_ENDPOINT_URL_" + strings.ToUpper(service), "AWS_ENDPOINT_URL"} {
		if at := env(variable); at != "" {
			return variable, at
		}
	}
	return "endpoint_url of profile " + p.name, cmp.Or(p.sections[sectionName{"services", p.get("services")}].nested(service, "endpoint_url"), p.get("endpoint_url"))
}

// A word may have quoted parts.
var (
	oneWord    = lazy.Regexp(`(?:"[^"]*"|'[^']*'|\S)+`)
	quotedPart = lazy.Regexp(`"([^"]*)"|'([^']*)'`)
)

// words splits a command line or the name of a section.
func words(line string) []string {
	all := oneWord().FindAllString(line, -1)
	for i := range all {
		all[i] = quotedPart().ReplaceAllString(all[i], "$1$2")
	}
	return all
}
