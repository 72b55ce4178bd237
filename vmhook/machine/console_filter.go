package machine

import (
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Text is a writer that strips terminal controls (ECMA-48) from a guest's output, in their 7-bit and
// 8-bit forms. Firmware uses them to clear the screen, and a malicious guest could do worse. Bytes that
// are not UTF-8 become U+FFFD.
type Text struct {
	To io.Writer
	// Screen lets through what an interactive console needs to draw. It still strips the control strings,
	// which set the clipboard or the title, and the operations on the window.
	Screen bool

	partial  []byte // an incomplete character
	sequence []byte // an unfinished escape sequence
	inString bool
}

const (
	escape      = 0x1b
	maxSequence = 256 // bytes; a longer sequence is dropped
)

// Write implements io.Writer. A sequence or character may be split over calls.
func (t *Text) Write(p []byte) (int, error) {
	in, out := append(t.partial, p...), make([]byte, 0, len(p))
	for len(in) > 0 && utf8.FullRune(in) {
		r, size := utf8.DecodeRune(in)
		in, out = in[size:], t.take(out, r)
	}
	t.partial = append([]byte(nil), in...)
	if _, err := t.To.Write(out); err != nil {
		return 0, err
	}
	return len(p), nil
}

// take appends to out what remains of the next character.
func (t *Text) take(out []byte, r rune) []byte {
	switch {
	case r == escape:
		t.sequence, t.inString = append(t.sequence[:0], escape), false
	case r == '\n' || r == '\r' || r == '\t': // they end everything, so that garbage cannot hide later lines
		t.sequence, t.inString = t.sequence[:0], false
		return append(out, byte(r))
	case t.inString:
		t.inString = r != '\a' && r != 0x9c
	case t.Screen && (r == '\a' || r == '\b' || r == '\f' || r == 0x0e || r == 0x0f):
		return append(out, byte(r))
	case unicode.IsControl(r) || unicode.Is(unicode.Bidi_Control, r):
	case len(t.sequence) == 0 || r >= utf8.RuneSelf:
		t.sequence = t.sequence[:0]
		return utf8.AppendRune(out, r)
	default:
		return t.continueSequence(out, byte(r))
	}
	return out
}

func (t *Text) continueSequence(out []byte, b byte) []byte {
	first := len(t.sequence) == 1
	if len(t.sequence) < maxSequence {
		t.sequence = append(t.sequence, b)
	}
	csi := t.sequence[1] == '['
	switch {
	case first && strings.IndexByte("]PX^_k", b) >= 0:
		t.inString = true
	case b < '0', csi && (first || b < '@'):
		return out
	case csi && (b == 't' || b == 'i'), t.sequence[1] == '%': // the window, the printer, an encoding that has 8-bit controls
	case t.Screen && len(t.sequence) < maxSequence:
		out = append(out, t.sequence...)
	}
	t.sequence = t.sequence[:0]
	return out
}
