// This file has the small process that stays root when a node switches to its user. It reads the
// console's certificate, key and passphrase, which root may replace at any time, and tells whether the
// machine is shutting down. Each request is one byte, so that it parses nothing that the node sends.

package metanode

import (
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"sync"
	"syscall"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/proto/systemd"
)

// helperName is the argv[0] that tells the re-executed binary to be the helper. Its arguments are
// the three files and the node's directories.
const helperName = "cairn-meta-helper"

// The requests. The first three are the positions of their files among the arguments.
const (
	askCert = iota
	askKey
	askPassphrase
	askShutdown
)

type helperReply struct {
	File     []byte
	Shutdown bool
	Err      string
}

func init() {
	if len(os.Args) > 1+askShutdown && os.Args[0] == helperName {
		signal.Ignore(syscall.SIGTERM, syscall.SIGINT) // the node needs it while it stops
		serveAsRoot(os.Stdin, os.Stdout, os.Args[1:1+askShutdown], os.Args[1+askShutdown:])
		os.Exit(0)
	}
}

// serveAsRoot replies to requests until the node closes its end.
func serveAsRoot(in io.Reader, out io.Writer, files, nodeDirs []string) {
	replies := gob.NewEncoder(out)
	for request := make([]byte, 1); ; {
		_, err := io.ReadFull(in, request)
		if err != nil {
			return
		}
		var r helperReply
		if request[0] < askShutdown {
			r.File, err = readOutside(files[request[0]], nodeDirs)
		} else {
			r.Shutdown, err = systemd.ShuttingDown()
		}
		if err != nil {
			r.Err = err.Error()
		}
		if replies.Encode(r) != nil {
			return
		}
	}
}

// readOutside reads a file, unless the way to it leads through a directory in which the node could
// have replaced it with a link.
func readOutside(path string, nodeDirs []string) ([]byte, error) {
	inside := false
	err := eachStep(absolute(path), func(_ string, st fs.FileInfo) {
		inside = inside || slices.ContainsFunc(nodeDirs, func(dir string) bool {
			own, err := os.Stat(dir)
			return err != nil || os.SameFile(st, own)
		})
	})
	if err == nil && inside {
		err = fmt.Errorf("%s is in the node's directory, but the node cannot read it: restart the node, or keep the file elsewhere", path)
	}
	if err != nil {
		return nil, err
	}
	return os.ReadFile(path)
}

// rootHelper is the node's end of the helper.
type rootHelper struct {
	files []string
	cmd   *exec.Cmd

	mu       sync.Mutex // guards the pipes
	requests io.WriteCloser
	replies  *gob.Decoder
}

func startRootHelper(cfg *config.MetaNode) (*rootHelper, error) {
	h := &rootHelper{files: []string{askCert: cfg.HTTPCert, askKey: cfg.HTTPKey, askPassphrase: cfg.HTTPPhrase}}
	h.cmd = &exec.Cmd{Path: "/proc/self/exe", Args: slices.Concat([]string{helperName}, h.files, ownDirs(cfg)), Env: []string{"GOMAXPROCS=1"}, Stderr: os.Stderr}
	requests, inErr := h.cmd.StdinPipe()
	replies, outErr := h.cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return nil, err
	}
	h.requests, h.replies = requests, gob.NewDecoder(replies)
	return h, h.cmd.Start()
}

func (h *rootHelper) ask(request byte) (r helperReply, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, err = h.requests.Write([]byte{request}); err == nil {
		err = h.replies.Decode(&r)
	}
	if err != nil {
		return r, fmt.Errorf("%s does not respond, so restart the node: %w", helperName, err)
	}
	if r.Err != "" {
		return r, errors.New(r.Err)
	}
	return r, nil
}

// readFile implements config.MetaNode.ReadFile.
func (h *rootHelper) readFile(path string) ([]byte, error) {
	b, err := os.ReadFile(path)
	if i := slices.Index(h.files, path); i >= 0 && errors.Is(err, fs.ErrPermission) {
		r, err := h.ask(byte(i))
		return r.File, err
	}
	return b, err
}

func (h *rootHelper) shuttingDown() (bool, error) {
	r, err := h.ask(askShutdown)
	return r.Shutdown, err
}

// Close ends the helper.
func (h *rootHelper) Close() error { return errors.Join(h.requests.Close(), h.cmd.Wait()) }
