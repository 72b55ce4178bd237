// Package audit keeps who asked for what, with what outcome, so that nobody can change it
// unnoticed.
//
// Duty: a file with one line for each request, in which each line has the hash of the one
// before; and the check of such a file. Layer: F1. It decides nothing: who may do what is
// meta/access's.
package audit

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// GuardFile is the file of a host's guard, which is a process of its own.
const GuardFile = "guard-audit.log"

// fileBytes is how long a file gets; the one before it is kept as FILE.1.
const fileBytes = 64 << 20

// textBytes bounds what a line has of a request and of its outcome. Both may repeat what the
// caller has sent, who could otherwise push the files out with a few requests.
const textBytes = 1 << 10

// Entry is one line.
type Entry struct {
	Time    string `json:"time"`
	Who     string `json:"who"`            // name in the list of keys; "": nobody known
	Key     string `json:"key,omitempty"`  // what the key begins with
	From    string `json:"from,omitempty"` // address; none: this machine
	Ask     string `json:"ask"`            // the call, and the command in it
	Of      string `json:"of,omitempty"`   // what it was about
	Outcome string `json:"outcome"`        // done, or why not
	Before  string `json:"before"`         // SHA-256 of the line before, without its end; "": this is the first one ever
}

// Log is an open file. A nil one keeps nothing.
type Log struct {
	path      string
	most      int64 // bytes of a file
	log       *slog.Logger
	strangers *strangers // nil: of their own log

	mu   sync.Mutex // guards what follows
	f    *os.File
	size int64
	last string // hash of the last line
	bad  bool   // the last line could not be written, which was said
}

// Open goes on with a file, or begins one, and beside it one for those who are let in
// nowhere.
func Open(path string, log *slog.Logger) (*Log, error) {
	l, err := open(path, fileBytes, log)
	if err != nil {
		return nil, err
	}
	r, err := open(path+refusedFile, refusedBytes, log)
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	l.strangers = &strangers{log: r, now: time.Now}
	return l, nil
}

func open(path string, most int64, log *slog.Logger) (*Log, error) {
	l := &Log{path: path, most: most, log: log}
	for _, p := range []string{path + ".1", path} { // the hash goes on over the files
		last, err := lastLine(p)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
		if last != nil {
			l.last = hash(last)
		}
	}
	return l, l.open()
}

func (l *Log) open() (err error) {
	if l.f, err = os.OpenFile(l.path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600); err != nil {
		return fmt.Errorf("cannot keep who asks for what: %w", err)
	}
	l.size, err = l.f.Seek(0, io.SeekEnd)
	return err
}

// lastLine returns the last whole line of a file, or nil.
func lastLine(path string) (line []byte, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	const tail = 64 << 10
	if end, err := f.Seek(0, io.SeekEnd); err != nil {
		return nil, err
	} else if _, err = f.Seek(max(0, end-tail), io.SeekStart); err != nil {
		return nil, err
	}
	b, err := io.ReadAll(f)
	if err != nil {
		return nil, err
	}
	b = b[:bytes.LastIndexByte(b, '\n')+1]
	if len(b) == 0 {
		return nil, nil
	}
	b = b[:len(b)-1]
	return b[bytes.LastIndexByte(b, '\n')+1:], nil
}

func hash(line []byte) string {
	sum := sha256.Sum256(line)
	return hex.EncodeToString(sum[:])
}

// Add writes a line. A disk that takes none is told once: what was asked for goes on.
func (l *Log) Add(e Entry) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	e.Time, e.Before = time.Now().UTC().Format(time.RFC3339Nano), l.last
	e.Of, e.Outcome = clip(e.Of), clip(e.Outcome)
	b, err := json.Marshal(e)
	if err == nil && l.size > l.most {
		err = errors.Join(l.f.Close(), os.Rename(l.path, l.path+".1"), l.open())
	}
	if err == nil {
		_, err = l.f.Write(append(b, '\n'))
	}
	if err != nil {
		if !l.bad {
			l.log.Error("who asks for what is not kept", "err", err)
		}
		l.bad = true
		return
	}
	l.last, l.bad = hash(b), false
	l.size += int64(len(b)) + 1
}

func clip(s string) string {
	if len(s) <= textBytes {
		return s
	}
	return fmt.Sprintf("%s… (%d bytes)", strings.ToValidUTF8(s[:textBytes], ""), len(s))
}

// Close ends it.
func (l *Log) Close() error {
	if l == nil {
		return nil
	}
	return errors.Join(l.strangers.close(), l.f.Close())
}

// Check reads a file and returns how many lines it has, and what its first one says was
// before it. A line that was changed, added or taken out is an error that names it.
func Check(r io.Reader) (lines int, before string, err error) {
	in := bufio.NewReader(r)
	last := ""
	for {
		b, err := in.ReadBytes('\n')
		if err == io.EOF && len(b) == 0 {
			return lines, before, nil
		}
		if err != nil {
			return lines, before, status.Errorf(status.Corrupt, "line %d is cut off", lines+1)
		}
		b = b[:len(b)-1]
		var e Entry
		if err := json.Unmarshal(b, &e); err != nil {
			return lines, before, status.Errorf(status.Corrupt, "line %d was not written by cairn: %w", lines+1, err)
		}
		if lines == 0 {
			before = e.Before
		} else if e.Before != last {
			return lines, before, status.Errorf(status.Corrupt, "line %d does not follow the one before it: that was changed, or lines between them are missing", lines+1)
		}
		last = hash(b)
		lines++
	}
}

// quiet are calls that machines make all the time and that change nothing: theirs are kept
// only when they are refused.
var quiet = map[string]bool{"Renew": true, "Node": true, "Query": true, "Parts": true, "Watch": true, "HostStatus": true, "LookNow": true, "NetReport": true, "NetEvents": true, "VolumeStats": true, "Beat": true, "Heard": true}

// Unary notes the calls of a server; it stands before those who refuse.
func (l *Log) Unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	rep, err := next(ctx, req)
	l.note(ctx, info.FullMethod, req, rep, err)
	return rep, err
}

// Stream does for streams, when they end.
func (l *Log) Stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	s := &stream{ServerStream: ss}
	err := next(srv, s)
	l.note(ss.Context(), info.FullMethod, s.first, nil, err)
	return err
}

type stream struct {
	grpc.ServerStream
	first any
}

// RecvMsg implements grpc.ServerStream.
func (s *stream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if s.first == nil {
		s.first = m
	}
	return err
}

func (l *Log) note(ctx context.Context, method string, req, rep any, err error) {
	if l != nil {
		l.noteOf(ctx, keyring.Caller(ctx), method, req, rep, err)
	}
}

func (l *Log) noteOf(ctx context.Context, who keyring.Peer, method string, req, rep any, err error) {
	kind, outcome := status.Of(err), "done"
	if said, ok := rep.(interface {
		GetStatus() uint32
		GetDetail() string
	}); ok && said.GetStatus() != 0 {
		kind, outcome = status.Kind(said.GetStatus()), said.GetDetail()
	}
	if err != nil {
		outcome = err.Error()
	}
	service, call := path.Split(method)
	what, of := about(req)
	switch {
	case kind == status.Permission: // every refusal is kept
	case kind == status.Unavailable && strings.HasSuffix(service, "Meta/"): // another node is asked next, and notes it
		return
	case what == "open_session", quiet[call] && !person(who):
		return
	}
	e := Entry{Who: who.Name, Key: keyText(who), Ask: strings.TrimSuffix(call+" "+what, " "), Of: of, Outcome: outcome}
	if p, ok := peer.FromContext(ctx); ok && p.Addr.Network() == "tcp" {
		e.From = p.Addr.String()
	}
	if who.Name == "" && !who.Anybody && l.strangers != nil {
		l.strangers.add(e)
		return
	}
	l.Add(e)
}

// person reports whether a caller is known to be one. What machines ask all the time would
// drown the rest.
func person(p keyring.Peer) bool { return p.Is("user") || p.Is("tenant") || p.Is("local") }

// about says which command a request has, and the names of things in it. Secrets are no
// names.
func about(req any) (what, of string) {
	m, ok := req.(proto.Message)
	if !ok {
		return "", ""
	}
	r := m.ProtoReflect()
	for _, name := range []protoreflect.Name{"op", "q"} { // of a command, of a question
		if o := m.ProtoReflect().Descriptor().Oneofs().ByName(name); o != nil {
			set := r.WhichOneof(o)
			if set == nil {
				return "", ""
			}
			if what = string(set.Name()); set.Message() != nil {
				r = r.Get(set).Message()
			}
		}
	}
	var names []string
	collect(r, &names)
	slices.Sort(names) // they come in any order
	return what, strings.Join(names, " ")
}

// named are the fields that name things, or hold those that do, as in RegisterHost{host: Host{name: …}}.
var named = map[protoreflect.Name]bool{
	"volume": true, "volume_id": true, "snapshot": true, "name": true, "names": true, "host": true, "hosts": true, "store": true,
	"vm": true, "disk": true, "nic": true, "network": true, "tenant": true, "to": true, "from": true,
	"like": true, "cuts": true, "changes": true, "add": true, "remove": true, "role": true, "mode": true,
}

func collect(r protoreflect.Message, names *[]string) {
	one := func(f protoreflect.FieldDescriptor, v protoreflect.Value) {
		switch f.Kind() {
		case protoreflect.MessageKind:
			collect(v.Message(), names)
		case protoreflect.BytesKind: // a store, by what commands show of it
			*names = append(*names, fmt.Sprintf("%s=%.4x", f.Name(), v.Bytes()))
		default:
			*names = append(*names, string(f.Name())+"="+v.String())
		}
	}
	r.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case !named[f.Name()] || f.IsMap() || f.Kind() == protoreflect.BoolKind:
		case f.IsList():
			for i := range v.List().Len() {
				one(f, v.List().Get(i))
			}
		default:
			one(f, v)
		}
		return true
	})
}
