// This file implements Idempotency-Key. The metadata records each key, so every node can answer a retry.

package api

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const maxIdempotencyKey = 255 // bytes

// idempotencyKey is one request's claim on a key. Requests and responses may hold secrets, so the
// fingerprint and the encryption are keyed with the caller's token, which the metadata does not have.
type idempotencyKey struct {
	id, fingerprint []byte
	sealer          cipher.AEAD
}

// keptResponse is the stored outcome of a request. Without Kind and Result, it has succeeded but its
// result was not kept.
type keptResponse struct {
	Kind    status.Kind     `json:"kind,omitempty"`
	Text    string          `json:"text,omitempty"`
	Result  json.RawMessage `json:"result,omitempty"`
	Changed string          `json:"changed,omitempty"`
}

func (s *Server) newIdempotencyKey(r *http.Request, who *caller, header []string, body []byte) (*idempotencyKey, error) {
	text := strings.Trim(header[0], `"`)
	if len(header) > 1 || text == "" || len(text) > maxIdempotencyKey {
		return nil, status.Errorf(status.Invalid, "give one Idempotency-Key of 1 to %d bytes, such as a random UUID", maxIdempotencyKey)
	}
	token := who.token
	if token == s.callers.anonymous { // it differs between nodes; the key itself is then the only secret
		token = ""
	}
	return deriveKey(token, who.peer.Name, text, r.Method, r.URL.EscapedPath(), r.URL.Query().Encode(), strings.Join(r.Header.Values("If-Match"), ","), canonicalJSON(body))
}

func deriveKey(token, user, key string, request ...string) (*idempotencyKey, error) {
	hash := func(secret, purpose string, parts ...string) []byte {
		mac := hmac.New(sha256.New, []byte(secret))
		for _, part := range append([]string{purpose, user, key}, parts...) {
			mac.Write(fmt.Appendf(nil, "%d:%s", len(part), part))
		}
		return mac.Sum(nil)
	}
	block, err := aes.NewCipher(hash(token, "response"))
	if err != nil {
		return nil, err
	}
	sealer, err := cipher.NewGCMWithRandomNonce(block)
	return &idempotencyKey{id: hash("", "id"), fingerprint: hash(token, "request", request...), sealer: sealer}, err
}

// canonicalJSON removes the differences in spacing and in the order of keys.
func canonicalJSON(body []byte) string {
	var v any
	dec := json.NewDecoder(bytes.NewReader(body))
	if dec.UseNumber(); dec.Decode(&v) == nil {
		if text, err := json.Marshal(v); err == nil {
			return string(text)
		}
	}
	return string(body)
}

// once returns a function that calls run unless an earlier request has had the key.
func (k *idempotencyKey) once(run runFunc, header http.Header) runFunc {
	return func(ctx context.Context, s *admin.Session, in any) (any, error) {
		op := &pb.RecordRequest{Key: k.id, Fingerprint: k.fingerprint, Attempt: []byte(rand.Text())}
		send := func(ctx context.Context) error {
			_, err := s.RecordRequest(ctx, op)
			return err
		}
		res, err := s.RecordRequest(ctx, op)
		if err != nil {
			return nil, fmt.Errorf("nothing was done, because the Idempotency-Key cannot be recorded: %w", err)
		}
		if res.Request != nil {
			return k.replay(res.Request, header)
		}
		stop := admin.KeepLease(ctx, send, func() {}) // an abandoned key stays taken, so the operation may continue
		out, err := withMessages(ctx, s, in, run)
		stop()
		if _, op.Release = errors.AsType[notStarted](err); !op.Release {
			outcome := err
			if err != nil && ctx.Err() != nil { // a task of the cluster continues
				outcome = errInterrupted
			}
			op.Finish, op.Response = true, k.seal(out, outcome, header.Get(changedHeader))
		}
		if err := send(ctx); err != nil {
			s.Say("the response could not be recorded for retries: %s", status.Plain(err))
		}
		return out, err
	}
}

// withMessages calls run, and returns its messages if it has no other result.
func withMessages(ctx context.Context, s *admin.Session, in any, run runFunc) (any, error) {
	log, say := &Task{mu: &sync.Mutex{}}, s.Say
	s.Say = func(format string, args ...any) {
		log.say(format, args...)
		say(format, args...)
	}
	out, err := run(ctx, s, in)
	if out == any(none{}) {
		out = Done{Messages: log.Log}
	}
	return out, err
}

var errInterrupted = status.Errorf(status.Unknown, "the first request with this Idempotency-Key was interrupted, and may have taken effect: "+
	"check the object and GET /tasks, and use a new key if it has not")

func (k *idempotencyKey) seal(out any, err error, changed string) []byte {
	kept := keptResponse{Kind: status.Of(err), Changed: changed}
	if err != nil {
		kept.Text = fmt.Sprintf("%.1000s", status.Plain(err))
	} else if result, err := json.Marshal(withoutNulls(out)); err == nil && len(result) <= state.MaxKeptResponse-100 {
		kept.Result = result
	}
	text, _ := json.Marshal(kept) // its fields are valid JSON
	return k.sealer.Seal(nil, nil, text, nil)
}

// replay answers a request whose key an earlier one has.
func (k *idempotencyKey) replay(first *pb.RequestRecord, header http.Header) (any, error) {
	switch {
	case !hmac.Equal(first.Fingerprint, k.fingerprint):
		return nil, notStarted{status.Errorf(status.Invalid, "this Idempotency-Key was used for another request, or with another of your tokens: use a new key for each change"),
			http.StatusUnprocessableEntity}
	case first.Abandoned:
		return nil, errInterrupted
	case !first.Finished:
		header.Set("Retry-After", "1")
		return nil, status.Errorf(status.Held, "the first request with this Idempotency-Key is still running: retry to get its response")
	}
	var kept keptResponse
	text, err := k.sealer.Open(nil, nil, first.Response, nil)
	if err != nil || json.Unmarshal(text, &kept) != nil {
		return nil, errInterrupted
	}
	if header.Set(replayedHeader, "true"); kept.Changed != "" {
		header.Set(changedHeader, kept.Changed)
	}
	if kept.Kind == status.OK && kept.Result == nil {
		return nil, status.Errorf(status.Exists, "the first request with this Idempotency-Key has succeeded, but its response was too large to keep: read the object instead")
	}
	return kept.Result, status.New(kept.Kind, kept.Text)
}
