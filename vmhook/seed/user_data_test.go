package seed

import (
	"strings"
	"testing"
)

func TestUserDataProblem(t *testing.T) {
	for data, want := range map[string]string{
		"":                                      "",
		"#cloud-config\n":                       "",
		"\n #Cloud-Config\r\nhostname: web\r\n": "",
		"#cloud-config\nwrite_files:\n- content: |\n    a\tb\u00a0c\n": "",
		"#!/bin/sh\n\techo\n":                                "",
		"#cloud-config-archive\n- type: x\n":                 "",
		"## template: jinja\n#cloud-config\n{% if x %}\n":    "",
		"Content-Type: multipart/mixed\nMIME-Version: 1.0\n": "",
		"\x1f\x8b\x08":    "",
		"hostname: web\n": `but with "hostname: web"`,
		"# my server\n#cloud-config\nhostname: web\n":   "does not begin",
		"# cloud-config\nhostname: web\n":               "does not begin",
		"\ufeff#cloud-config\n":                         "does not begin",
		"#cloud-config\npackages:\n\t- git\n":           "not tabs",
		"#cloud-config\npackages:\n\u00a0\u00a0- git\n": "line 3 has a no-break space",
		"#cloud-config\nhostname:\u00a0web\n":           "line 2 has a no-break space",
		"#cloud-config\nusers:\n  - name:\u00a0anna\n":  "line 3 has a no-break space",
		"#cloud-config\nruncmd: [a\n":                   "not valid YAML",
		"#cloud-config\nruncmd: [a]\nruncmd: [b]\n":     "already defined",
		"#cloud-config\nhostname:web\n":                 "not a YAML mapping",
	} {
		if got := UserDataProblem([]byte(data)); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%q: %q, want %q", data, got, want)
		}
	}
}
