// This file has the small process that stays root when a node switches to its user. It reads the
// console's certificates and secrets, which root may replace at any time, and tells whether the
// machine is shutting down. Each request is one byte, so that it parses nothing that the node sends.

package metanode

import (
	"cmp"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/systemd"
	"github.com/cairnstore/cairn/internal/text"
)

// helperName is the argv[0] that tells the re-executed binary to be the helper. Its arguments are
// the files, and the node's user and group.
const helperName = "cairn-meta-helper"

// The requests. All but the last are the positions of their files among the arguments.
const (
	askCert = iota
	askKey
	askPassphrase
	askClientSecret
	askProviderCA
	askShutdown
)

type helperReply struct {
	File     []byte
	Shutdown bool
	Err      string
}

func init() {
	if len(os.Args) == 2+askShutdown && os.Args[0] == helperName {
		var node account
		if _, err := fmt.Sscanf(os.Args[1+askShutdown], "%d:%d", &node.uid, &node.gid); err != nil {
			os.Exit(2)
		}
		signal.Ignore(syscall.SIGTERM, syscall.SIGINT) // the node needs it while it stops
		serveAsRoot(os.Stdin, os.Stdout, os.Args[1:1+askShutdown], node)
		os.Exit(0)
	}
}

// serveAsRoot replies to requests until the node closes its end.
func serveAsRoot(in io.Reader, out io.Writer, files []string, node account) {
	replies := gob.NewEncoder(out)
	for request := make([]byte, 1); ; {
		_, err := io.ReadFull(in, request)
		if err != nil {
			return
		}
		var r helperReply
		if request[0] < askShutdown {
			r.File, err = node.readFor(files[request[0]])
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

// readFor reads a file on behalf of the account. If the account can write to a directory on the way,
// it may have put a link to another file there, so no link is followed.
func (a account) readFor(path string) (_ []byte, err error) {
	path, exposed := absolute(path), false
	if err := eachStep(path, func(_ string, st fs.FileInfo) { exposed = exposed || a.canChange(st) }); err != nil {
		return nil, err
	}
	if !exposed {
		return readLimited(path)
	}
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0) // the unit does not allow openat2
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer func() { err = errors.Join(err, unix.Close(fd)) }()
	var st unix.Stat_t
	opened := "/proc/self/fd/" + strconv.Itoa(fd)
	statErr := unix.Fstat(fd, &st)
	if name, err := os.Readlink(opened); err != nil || statErr != nil || name != path || st.Mode&unix.S_IFMT != unix.S_IFREG || st.Nlink != 1 {
		return nil, fmt.Errorf("%s is a link or is reached through one, and the node's user can write to a directory on the way: keep the file in a directory of root's", path)
	}
	return readLimited(opened)
}

// readLimited returns enough of a file for package text to refuse one that is too large.
func readLimited(path string) ([]byte, error) { return linux.ReadStart(path, text.MaxFile+1) }

// canChange reports whether st is a directory in which the account can create entries.
func (a account) canChange(st fs.FileInfo) bool {
	return st.IsDir() && (owner(st).uid == a.uid || owner(st).gid == a.gid || st.Mode()&0o002 != 0)
}

// rootHelper is the node's end of the helper.
type rootHelper struct {
	files []string
	cmd   *exec.Cmd

	mu       sync.Mutex // guards the pipes
	requests io.WriteCloser
	replies  *gob.Decoder
}

func (a account) startRootHelper(cfg *config.MetaNode) (*rootHelper, error) {
	oidc := cmp.Or(cfg.OIDC, &config.OIDC{})
	h := &rootHelper{files: []string{askCert: cfg.HTTPCert, askKey: cfg.HTTPKey, askPassphrase: cfg.HTTPPhrase,
		askClientSecret: oidc.ClientSecretFile, askProviderCA: oidc.CAFile}}
	args := slices.Concat([]string{helperName}, h.files, []string{fmt.Sprintf("%d:%d", a.uid, a.gid)})
	h.cmd = &exec.Cmd{Path: "/proc/self/exe", Args: args, Env: []string{"GOMAXPROCS=1"}, Stderr: os.Stderr}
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
	b, err := readLimited(path)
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
