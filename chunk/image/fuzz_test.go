package image

import (
	"archive/tar"
	"bufio"
	"bytes"
	"io"
	"testing"

	"github.com/ulikunitz/xz"

	"github.com/cairnstore/cairn/proto/status"
)

// No header makes a parser panic or give an error without a bound, and a valid xz file passes the count of its blocks.
func FuzzHeaders(f *testing.F) {
	f.Add([]byte(smallBzip2 + smallBzip2 + parallelZeros))
	f.Fuzz(func(t *testing.T, b []byte) {
		o, size := newOpener(Source{Path: "d", Daemon: true}), int64(len(b))
		for _, form := range recognise(b[:min(size, headBytes)], b[max(0, size-tailBytes):], size) {
			err := selfContained(bytes.NewReader(b), form.name, o.name)
			if form.refusal != "" {
				err = o.refuse(form, bytes.NewReader(b))
			}
			if form.end > size || err != nil && len(err.Error()) > 1<<20 {
				t.Errorf("%s ends at %d of %d bytes: %.200v", form.name, form.end, size, err)
			}
		}
		if err := o.countXZBlocks(bufio.NewReader(bytes.NewReader(b))); err == nil && size%4 != 0 {
			t.Errorf("%d bytes pass as an xz file, whose size is a multiple of 4", size)
		}
		if err := o.forecastBzip2(bytes.NewReader(b), bufio.NewReader(bytes.NewReader(b))); err != nil && status.Of(err) != status.Invalid {
			t.Errorf("the forecast of bzip2 fails: %v", err)
		}
		if err := o.mapVHDX(bytes.NewReader(append(make([]byte, vhdxRegions), b...)), 1<<40, func(mapEntry) error { return nil }); err != nil && status.Of(err) != status.Corrupt {
			t.Errorf("the map of a VHDX image fails: %v", err)
		}
		var out bytes.Buffer
		w, err := xz.WriterConfig{DictCap: 4096, BlockSize: size/3 + 1}.NewWriter(&out)
		if err := o.countXZBlocks(bufio.NewReader(bytes.NewReader(packed(t, &out, w, err, b)))); err != nil {
			t.Errorf("a valid xz file is refused: %v", err)
		}
	})
}

// A member that both can read has the same name and data as in archive/tar.
func FuzzTar(f *testing.F) {
	out, err := createUnlinked(f.TempDir())
	if err != nil {
		f.Fatal(err)
	}
	defer func() { _ = out.Close() }() // it holds nothing of value
	f.Fuzz(func(t *testing.T, b []byte) {
		next, theirs := (&opener{}).tarMembers(bytes.NewReader(b)), tar.NewReader(bytes.NewReader(b))
		for {
			m, err := next()
			h, terr := theirs.Next()
			if err != nil || terr != nil || m.size > 1<<22 || h.Size > 1<<22 {
				return
			}
			want, terr := io.ReadAll(theirs)
			if m.name != h.Name {
				t.Fatalf("member %q is not %q", m.name, h.Name)
			}
			if m.extract == nil && terr == nil {
				continue
			}
			if err := out.Truncate(0); err != nil {
				t.Fatal(err)
			}
			w := &sparse{f: out, busy: func(int64) {}}
			if m.extract == nil || m.extract(w) != nil || terr != nil {
				return
			}
			got := make([]byte, w.end)
			if _, err := out.ReadAt(got, 0); err != nil && err != io.EOF || !bytes.Equal(got, want) {
				t.Fatalf("member %q has other data: %d bytes for %d, %v", m.name, len(got), len(want), err)
			}
		}
	})
}
