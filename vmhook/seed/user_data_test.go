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
		"# my server\n#cloud-config\nhostname: web\n":     "does not begin",
		"# cloud-config\nhostname: web\n":                 "does not begin",
		"\ufeff#cloud-config\n":                           "does not begin",
		"#cloud-config\npackages:\n\t- git\n":             "not tabs",
		"#cloud-config\npackages:\n\u00a0\u00a0- git\n":   "line 3 has a no-break space",
		"#cloud-config\nhostname:\u00a0web\n":             "line 2 has a no-break space",
		"#cloud-config\nusers:\n  - name:\u00a0anna\n":    "line 3 has a no-break space",
		"#cloud-config\nruncmd: [a\n":                     "not valid YAML",
		"#cloud-config\nruncmd: [a]\nruncmd: [b]\n":       "already defined",
		"#cloud-config\n---\na: 1\n...\n":                 "",
		"#cloud-config\na: 1\n---\nb: 1\n":                "line 3 begins a second document",
		"#cloud-config\npassword: !secret\n":              "line 2 has the unknown tag",
		"#cloud-config\na: !!binary aGk=\n":               "",
		"#cloud-config\na: &a {b: 1}\nc: {<<: *a}\n":      "",
		"#cloud-config\na: j\xfcrgen\n":                   "not UTF-8",
		"#cloud-config\na: &a [*a]\n":                     "100 levels",
		"#cloud-config\n" + numbered("k%d: 1\n", 1000):    "",
		"#cloud-config\n" + numbered("k%d: 1\n", 1001):    "1000 keys",
		"#cloud-config\n" + costlyYAML["values"](110_000): "50000 of the characters",
		"#cloud-config\n" + costlyYAML["aliases"](60_000): "aliases expand",
		"#cloud-config\n" + costlyYAML["tags"](100):       "%TAG",
		"#cloud-config\nwrite_files:\n" + numbered("- path: /%d\n  content: "+strings.Repeat("a", 200)+"\n", 4000): "",
		"#cloud-config\na:\n\t- b\n" + strings.Repeat("#\n", 200_000):                                              "not tabs",
		"#cloud-config\nhostname:web\n": "not a YAML mapping",
	} {
		if got := UserDataProblem([]byte(data)); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%.80q: %.300q, want %q", data, got, want)
		}
	}
}
