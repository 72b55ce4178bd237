package backup

import (
	"bytes"
	"errors"
	"io"
	"syscall"
	"testing"
	"testing/iotest"

	"github.com/cairnstore/cairn/proto/status"
)

// An encrypted file of any length can be read with the passphrase or the recovery phrase, without
// the repository. A damaged, truncated or reordered one cannot.
func TestEncryptedFile(t *testing.T) {
	ctx := t.Context()
	r, err := encrypt(ctx, newMemory(), "secret")
	if err != nil {
		t.Fatal(err)
	}
	phrase, err := r.Recovery()
	if err != nil {
		t.Fatal(err)
	}
	read := func(file []byte, text string) ([]byte, error) {
		in, _, err := OpenFile(ctx, "x", bytes.NewReader(file), given(text))
		if err != nil {
			return nil, err
		}
		return io.ReadAll(in)
	}
	for _, size := range []int{0, 1, partBytes - 1, partBytes, partBytes + 1, 3 * partBytes} {
		data := bytes.Repeat([]byte(markContent), size/len(markContent)+1)[:size]
		var file bytes.Buffer
		w, err := r.Seal(ctx, &file)
		if err != nil {
			t.Fatal(err)
		}
		for rest := data; len(rest) > 0; rest = rest[min(len(rest), 50_000):] {
			_, werr := w.Write(rest[:min(len(rest), 50_000)])
			err = errors.Join(err, werr)
		}
		if err := errors.Join(err, w.Close()); err != nil {
			t.Fatal(err)
		}
		whole := file.Bytes()
		for _, text := range []string{"secret", phrase} {
			if got, err := read(whole, text); err != nil || !bytes.Equal(got, data) {
				t.Fatalf("%d bytes: read %d, %v", size, len(got), err)
			}
		}
		if bytes.Contains(whole, []byte(markContent)) {
			t.Error("the file can be read")
		}
		const sealedPart = partBytes + 16
		head := len(whole) - size - 16*(1+max(0, size-1)/partBytes)
		for _, at := range []int{head - saltBytes - 1, head - 1, head, min(head+sealedPart, len(whole))} {
			in, err := r.Unseal("x", io.MultiReader(bytes.NewReader(whole[:at]), iotest.ErrReader(syscall.EIO)))
			if err == nil {
				_, err = io.ReadAll(in)
			}
			if !errors.Is(err, syscall.EIO) {
				t.Errorf("%d bytes, and a read error at %d: %v", size, at, err)
			}
		}
		bad := [][]byte{whole[:len(whole)-1], whole[:head], whole[:head-1], append(bytes.Clone(whole), 0)}
		if size > 2*partBytes { // parts omitted and swapped
			bad = append(bad, whole[:head+sealedPart], whole[:head+2*sealedPart], append(bytes.Clone(whole[:head]), whole[head+sealedPart:]...),
				append(append(bytes.Clone(whole[:head]), whole[head+sealedPart:head+2*sealedPart]...), whole[head:head+sealedPart]...))
		}
		for at := 0; at < len(whole); at += 1 + len(whole)/500 {
			flipped := bytes.Clone(whole)
			flipped[at] ^= 1 << (at % 8)
			if at > len(`{"format":"cairn-backup"`) { // otherwise it is not recognised as encrypted
				bad = append(bad, flipped)
			}
		}
		for i, file := range bad {
			if _, err := read(file, "secret"); status.Of(err) != status.Corrupt {
				t.Fatalf("%d bytes, damage %d: %v", size, i, err)
			}
		}
	}
	if _, err := read([]byte("cairnmb1"), "secret"); status.Of(err) != status.Permission {
		t.Errorf("a plain file, with a passphrase: %v", err)
	}
	if in, encrypted, err := OpenFile(ctx, "x", bytes.NewReader([]byte("cairnmb1")), nil); err != nil || encrypted {
		t.Errorf("a plain file: %v", err)
	} else if got, err := io.ReadAll(in); string(got) != "cairnmb1" || err != nil {
		t.Errorf("it has %q, %v", got, err)
	}
}
