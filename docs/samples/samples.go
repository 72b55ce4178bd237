// Package samples embeds the sample files that `cairn config sample` prints:
// configuration files, systemd units, alert rules and a dashboard.
//
// The tests of the command line validate them.
package samples

import "embed"

// Files holds the samples, by file name.
//
//go:embed *.toml *.service *.socket *.slice *.yml *.json *.sh *.conf
var Files embed.FS
