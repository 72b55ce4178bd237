// This file tests those parsers of users' files and arguments that have no such tests in their own packages.

package cli

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"net/mail"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/lifecycle"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/sim"
	"github.com/cairnstore/cairn/chaos/sim/place"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/meta/server"
	"github.com/cairnstore/cairn/meta/state"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/netplane/agent"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/vmhook/seed"
)

// maxArgument is the longest argument that Linux passes to a program. A request to the API is smaller.
const maxArgument = 128 << 10

// inputParser is a function that takes a user's bytes. Its large input is head, followed by copies of unit.
type inputParser struct {
	parse      func(string) error
	head, unit string
	limit      int // the size of the largest input; for a stream without one, a large size
}

func errOf[T any](parse func(string) (T, error)) func(string) error {
	return func(s string) error { _, err := parse(s); return err }
}

// backupHead begins a metadata backup: its header with a checksum, and the start of the snapshot.
var backupHead = "cairnmb1\x00\x00\x00\x02{}" + string(binary.BigEndian.AppendUint32(nil, crc32.Checksum([]byte("{}"), crc32.MakeTable(crc32.Castagnoli)))) +
	"cairnms1" + strings.Repeat("\x00", 8)

func parsers(dir string) map[string]inputParser {
	inFile := func(read func(path string) error) func(string) error {
		return func(s string) error {
			path := filepath.Join(dir, audit.File)
			if err := os.WriteFile(path, []byte(s), 0o600); err != nil {
				panic(err)
			}
			return read(path)
		}
	}
	key, err := keyring.NewKey()
	inLogin := func(name string, open func(dir string) (*keyring.Ring, error)) func(string) error {
		return func(s string) error {
			if err := errors.Join(err, os.WriteFile(filepath.Join(dir, "key.pem"), key, 0o600), os.WriteFile(filepath.Join(dir, name), []byte(s), 0o600)); err != nil {
				panic(err)
			}
			_, err := open(dir)
			return errors.Join(err, os.Remove(filepath.Join(dir, name)))
		}
	}
	return map[string]inputParser{
		"size":       {errOf(units.ParseRate), "1.", "0", maxArgument},
		"mail":       {errOf(mail.ParseAddress), "", "a (b) ", maxArgument},
		"duration":   {errOf(units.ParseSpan), "", "1s", maxArgument},
		"time":       {errOf(backupops.ParseAsOf), "", "1s", maxArgument},
		"NIC":        {errOf(vmops.ParseNIC), "bridge=b", ",ip=10.0.0.1/24", maxArgument},
		"allow":      {errOf(state.ParseAllow), "tcp/", "1", maxArgument},
		"trunk":      {func(s string) error { _, _, err := state.ParseTrunk(s); return err }, "", "1-", maxArgument},
		"boot file":  {func(s string) error { _, _, err := state.ParseBootFile(s); return err }, "tftp://10.0.0.1/", "a/", maxArgument},
		"route":      {func(s string) error { _, err := agent.ParseRoute(strings.Fields(s)); return err }, "10.0.0.0/8", " via 10.0.0.1", maxArgument},
		"NBD URI":    {errOf(nbdclient.ParseURI), "nbd://h/v?", "a=b&", maxArgument},
		"join token": {errOf(keyring.ReadTicket), "cairn-join-2-", "CgAKAAoA", maxArgument},
		"login":      {errOf(keyring.ReadOneTime), "ann.", "CgAKAAoA", maxArgument},

		"TLS files":    {inFile(loadTLS), "", "-----BEGIN A-----\n-----END B-----\n", text.MaxFile},
		"private key":  {inLogin("key.pem", keyring.Open), "", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", text.MaxFile},
		"list of keys": {inLogin("trust.json", keyring.Open), `{"keys":[`, `{"name":"user/ann"},`, text.MaxFile},
		"login file":   {inLogin("login.json", func(dir string) (*keyring.Ring, error) { _, err := userops.OpenLogin(dir); return nil, err }), `{"meta":[`, `"10.0.0.1:7100",`, text.MaxFile},

		"SSH comments": {parseSSHKeys, "", "#\n", text.MaxFile},
		"SSH keys":     {parseSSHKeys, "", "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI" + strings.Repeat("A", 43) + " ann\n", text.MaxFile},
		"faults":       {errOf(fault.Parse), "", "keep 1 host\n", 1 << 20},
		"scenario":     {func(s string) error { _, err := scenario.Parse("x", s); return err }, "", "check P1\n", 1 << 20},
		"lifecycle":    {errOf(lifecycle.ParseScript), "cluster 3 3 1 1G\n", "\n", lifecycle.MaxScript},
		"replay":       {func(s string) error { _, err := sim.ReadReplay(strings.NewReader(s)); return err }, "seed 1\nsteps 1\n", sim.Fault{Kind: sim.Kinds()[0]}.String() + "\n", sim.MaxReplay},
		"trace":        {func(s string) error { _, err := place.Read(strings.NewReader(s), "x"); return err }, "host a r 1 1\n", "0 fail 0\n", 1 << 20},
		"history":      {inFile(errOf(check.LoadHistory)), "", "{}\n", 1 << 20},
		"metadata":     {func(s string) error { _, err := server.CheckBackup(strings.NewReader(s)); return err }, backupHead, "\x00\x00\x00\x01\x00\x00\x00\x01kv", 1 << 20},
		"audit":        {inFile(checkAudit), "{}\n{\"of\":", "[", 64 << 10},
		"checkpoints":  {func(s string) error { _, err := audit.Compare(nil, strings.NewReader(s)); return err }, "", "{\"ask\":\"a\"}\n", 1 << 20},
	}
}

func parseSSHKeys(s string) error { _, err := seed.ParseKeys([]byte(s)); return err }

func loadTLS(path string) error {
	_, err := nbdserver.LoadTLS(nbdserver.Files{Cert: path, Key: path, CA: path})
	return err
}

func checkAudit(path string) error {
	files, err := audit.OpenFiles(path)
	if err != nil {
		return err
	}
	defer files.Close() // nothing was written
	_, _, err = files.Check()
	return err
}

func TestParsersAreProportionalToTheirInput(t *testing.T) {
	for name, p := range parsers(t.TempDir()) {
		t.Run(name, func(t *testing.T) {
			testenv.Proportional(t, p.limit/500, p.limit, 200, func(size int) func() {
				input := p.head + strings.Repeat(p.unit, (size-len(p.head))/len(p.unit))
				return func() { t.Logf("%.80v", p.parse(input)) }
			})
		})
	}
}

func TestDiskImageIsNotReadAsAnAuditLog(t *testing.T) {
	image := make([]byte, 1<<20)
	_, compared := audit.Compare(nil, bytes.NewReader(image))
	for _, err := range []error{compared, parsers(t.TempDir())["audit"].parse(string(image))} {
		if err == nil || !strings.Contains(err.Error(), "more than 64 KiB") {
			t.Error(err)
		}
	}
}

// No parser panics.
func FuzzParsers(f *testing.F) {
	all := parsers(f.TempDir())
	f.Fuzz(func(_ *testing.T, input string) {
		for _, p := range all {
			_ = p.parse(input)
			_ = p.parse(p.head + input)
		}
	})
}
