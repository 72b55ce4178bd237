// Package qga is a client for the QEMU guest agent, which runs in the guest behind a virtual serial
// port.
//
// Do sends one command and reads its reply, after discarding whatever earlier exchanges left in the
// port. The caller provides the connection and must close it on a timeout. The only command that
// the package knows is the one for resynchronising. Source: qga/qapi-schema.json of QEMU 7.2.
package qga

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/cairnstore/cairn/proto/status"
)

// answerMax limits the size of a reply, since the guest is untrusted.
const answerMax = 1 << 20

// mark precedes the reply to guest-sync-delimited and occurs in no other reply.
const mark = 0xff

type answer struct {
	Return json.RawMessage `json:"return"`
	Error  *struct {
		Class string `json:"class"`
		Desc  string `json:"desc"`
	} `json:"error"`
}

// Do sends a command to the agent and decodes its reply into result, unless that is nil. The id
// distinguishes this exchange from earlier ones. An error from the agent is status.Invalid, or
// status.Unsupported for an unknown command.
func Do(rw io.ReadWriter, id uint32, command string, args, result any) error {
	r := bufio.NewReader(rw)
	if err := resync(rw, r, id); err != nil {
		return err
	}
	if err := send(rw, command, args); err != nil {
		return err
	}
	a, err := read(r)
	switch {
	case err != nil:
		return err
	case a.Error != nil && a.Error.Class == "CommandNotFound":
		return status.Errorf(status.Unsupported, "the guest agent does not support %s", command)
	case a.Error != nil:
		return status.Errorf(status.Invalid, "the guest agent rejected %s: %s", command, a.Error.Desc)
	case result == nil:
		return nil
	}
	if err := json.Unmarshal(a.Return, result); err != nil {
		return status.Errorf(status.Invalid, "unexpected reply to %s from the guest agent: %w", command, err)
	}
	return nil
}

// resync discards the unread replies to earlier commands.
func resync(w io.Writer, r *bufio.Reader, id uint32) error {
	// The mark makes the agent discard any partial command.
	if _, err := w.Write([]byte{mark}); err != nil {
		return gone(err)
	}
	if err := send(w, "guest-sync-delimited", map[string]uint32{"id": id}); err != nil {
		return err
	}
	for read0 := 0; ; {
		b, err := r.ReadByte()
		if err != nil {
			return gone(err)
		}
		if read0++; read0 > 4*answerMax {
			return status.Errorf(status.TooBig, "the guest agent sends too much unexpected data")
		}
		if b != mark {
			continue
		}
		a, err := read(r)
		if err != nil {
			return err
		}
		if string(a.Return) == fmt.Sprint(id) {
			return nil
		}
	}
}

func send(w io.Writer, command string, args any) error {
	line, err := json.Marshal(struct {
		Execute   string `json:"execute"`
		Arguments any    `json:"arguments,omitempty"`
	}{command, args})
	if err != nil {
		return status.Errorf(status.Invalid, "%s: %w", command, err)
	}
	if _, err := w.Write(append(line, '\n')); err != nil {
		return gone(err)
	}
	return nil
}

// read returns the next reply.
func read(r *bufio.Reader) (a answer, err error) {
	var line []byte
	for {
		part, err := r.ReadSlice('\n')
		if line = append(line, part...); len(line) > answerMax {
			return a, status.Errorf(status.TooBig, "a reply of the guest agent is longer than %d bytes", answerMax)
		}
		if err == nil {
			break
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return a, gone(err)
		}
	}
	if err := json.Unmarshal(line, &a); err != nil {
		return a, status.Errorf(status.Invalid, "the guest agent sent invalid JSON: %w", err)
	}
	return a, nil
}

func gone(err error) error {
	return status.Errorf(status.Unavailable, "the guest agent does not respond: %w", err)
}
