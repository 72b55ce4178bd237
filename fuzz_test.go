package cairn_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// minCorpus is the minimum number of checked-in inputs for each fuzz target.
const minCorpus = 12

// fuzzed lists every fuzz target, by package and name, with the input that it decodes. `make fuzz`
// discovers the targets itself. This list shows which decoders of external input are covered, and
// catches a target that is removed by accident.
var fuzzed = map[string]string{
	"chunk/internal/signature FuzzLargest": "partition tables, LVM labels and superblocks that guests write",
	"cmd/cairn/internal/rescue FuzzRecord": "the volume records in stores",

	"cmd/cairn/internal/cli FuzzParsers":         "arguments, tokens, SSH keys, audit logs, metadata backups, scripts, replays and traces",
	"cmd/cairn/internal/daemon/config FuzzShape": "the nesting of configuration files",

	"chaos/fault FuzzParse":           "fault scripts",
	"chaos/storm/scenario FuzzParse":  "chaos scenarios",
	"chunk/backup FuzzAWSFile":        "AWS config and credentials files",
	"chunk/backup FuzzPackedChunk":    "the references and lists of packed backups",
	"chunk/backup FuzzObject":         "stored pieces and lists, and the names of indexes",
	"chunk/backup FuzzRecord":         "repository records and recovery phrases",
	"chunk/cipher FuzzHeader":         "headers of encrypted volumes",
	"chunk/disk FuzzParseRules":       "disk fault injection rules",
	"chunk/image FuzzHeaders":         "signatures, headers and descriptions of images, and the blocks of xz and bzip2 files",
	"chunk/image FuzzTar":             "tar archives and their sparse maps",
	"chunk/mount FuzzRecord":          "the record file of a store",
	"chunk/store FuzzBatch":           "batches of the log and their records",
	"chunk/store FuzzDecompress":      "compressed blocks",
	"chunk/store FuzzJournal":         "pieces of the index's journal",
	"chunk/store FuzzManifest":        "manifests of the index's checkpoints",
	"chunk/store FuzzOpen":            "whole disks: heads, tables, roots, recovery and inspection",
	"chunk/store FuzzRequests":        "requests to a store, and its state after reopening",
	"chunk/store FuzzStoredPage":      "pages of the index area",
	"chunk/store FuzzSuper":           "superblocks",
	"chunk/stream FuzzReader":         "streams of frames",
	"meta/server FuzzRaftFrame":       "framing of Raft messages",
	"nbd FuzzNegotiation":             "options of the NBD handshake",
	"nbd FuzzReply":                   "NBD replies",
	"nbd FuzzRequest":                 "NBD requests",
	"nbd/kernel FuzzParse":            "netlink messages of the kernel's NBD driver",
	"nbd/server FuzzConnection":       "an NBD connection, handshake and transmission",
	"nbd/vhost FuzzMessages":          "vhost-user messages and their file descriptors",
	"nbd/vhost FuzzRing":              "a guest's virtqueue, its requests and its in-flight record",
	"netplane/bird FuzzAnswers":       "BIRD's replies",
	"netplane/keyring FuzzRecords":    "encrypted records of a data connection",
	"vmhook/internal/dhcp FuzzAnswer": "DHCP requests from guests",
	"proto/wire FuzzBlockSum":         "blocks, for the checksum in assembly",
	"proto/wire FuzzDecode":           "frames between gateways and stores",
	"vmhook/seed FuzzYAML":            "cloud-init user data, and a seed's meta-data",
	"vmhook/seed FuzzRenew":           "the directory of a cloud-init seed",
	"vmhook/internal/qga FuzzDo":      "guest agent replies",
}

// Every fuzz target is listed, and has a checked-in corpus that `go test` replays.
func TestFuzzTargets(t *testing.T) {
	found := map[string]bool{}
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() && (d.Name() == "testdata" || strings.HasPrefix(d.Name(), ".") && path != ".") {
			if err == nil {
				err = filepath.SkipDir
			}
			return err
		}
		if !strings.HasSuffix(path, "_test.go") {
			return nil
		}
		f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for _, decl := range f.Decls {
			if fn, ok := decl.(*ast.FuncDecl); ok && fn.Recv == nil && strings.HasPrefix(fn.Name.Name, "Fuzz") {
				found[filepath.ToSlash(filepath.Dir(path))+" "+fn.Name.Name] = true
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for name := range found {
		if fuzzed[name] == "" {
			t.Errorf("fuzz target %q is not listed: add it to fuzzed, with the input that it decodes", name)
		}
	}
	for name := range fuzzed {
		if !found[name] {
			t.Errorf("fuzz target %q is listed but does not exist", name)
			continue
		}
		pkg, target, _ := strings.Cut(name, " ")
		inputs, err := os.ReadDir(filepath.Join(pkg, "testdata", "fuzz", target))
		if err != nil || len(inputs) < minCorpus {
			t.Errorf("%s has %d inputs in its corpus, want %d (%v)", name, len(inputs), minCorpus, err)
		}
	}
}
