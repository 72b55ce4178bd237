package image

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

// The disk has more extents than a header holds, and one beyond what its octal numbers can express.
func TestSparseMembersOfGNUTar(t *testing.T) {
	testenv.Programs(t, "tar")
	f := newFolder(t)
	f.run(`for i in $(seq 1 30) 20000000; do printf "at $i" | dd of=s.raw bs=8K seek=$i status=none; done; truncate -s 200G s.raw
		truncate -s 1M notes; echo text >>notes; ln -s notes link; mkdir dir
		tar -S --format=oldgnu -cf old.tar notes link s.raw dir
		for v in 0.0 0.1 1.0; do tar -S --format=pax --sparse-version=$v -czf $v.tgz notes link s.raw dir; done`)
	want := make([]byte, 31<<13)
	for i := 1; i <= 30; i++ {
		copy(want[i<<13:], fmt.Sprint("at ", i))
	}
	for _, name := range []string{"old.tar", "0.0.tgz", "0.1.tgz", "1.0.tgz"} {
		var unpacked int64
		img, err := Open(t.Context(), Source{Path: f.at(name), Say: t.Logf, Busy: func(n int64) { unpacked += n }})
		if err != nil {
			t.Fatal(err)
		}
		start, far := make([]byte, len(want)), make([]byte, 11)
		_, err = img.ReadAt(start, 0)
		_, err2 := img.ReadAt(far, 20_000_000<<13)
		if err = errors.Join(err, err2, img.Close()); err != nil || !bytes.Equal(start, want) || string(far) != "at 20000000" || img.Size != 200<<30 || unpacked > 4<<20 {
			t.Errorf("%s: %d bytes, of which %d were unpacked, with %q: %v", name, img.Size, unpacked, far, err)
		}
	}
}

// A tar archive has no checksum of its data, but its compression has.
func TestCompressedTarIsVerifiedToItsEnd(t *testing.T) {
	testenv.Programs(t, "bzip2")
	f := newFolder(t)
	archive := slices.Concat(tarOf(t, "d.raw", string(disk[:80_000])), make([]byte, 8192))
	f.write("d.tar", archive)
	f.run("bzip2 d.tar")
	for name, content := range map[string][]byte{"d.tgz": gz(t, archive), "d.tzst": zstdOf(t, archive), "d.txz": xzOf(t, archive), "d.tbz": f.read("d.tar.bz2")} {
		f.write(name, slices.Concat(content, make([]byte, 512)))
		if got, err := f.open(Source{Path: f.at(name)}); err != nil || !bytes.Equal(got, disk[:80_000]) {
			t.Errorf("%s with padding: %d bytes, %v", name, len(got), err)
		}
		content[len(content)/2] ^= 1
		f.write(name, content)
		if _, err := f.open(Source{Path: f.at(name)}); status.Of(err) != status.Corrupt {
			t.Errorf("%s with a wrong bit: %v", name, err)
		}
	}
}

// Only a cut between two whole streams cannot be noticed.
func TestCompressedFileIsNeverCutUnnoticed(t *testing.T) {
	f, x := &folder{t, t.TempDir()}, []byte("x")
	for name, stream := range map[string][]byte{"d.xz": xzOfBlocks(2, 20), "d.gz": gz(t, x), "d.zst": zstdOf(t, x), "d.bz2": []byte(smallBzip2)} {
		for n := 1; n < len(stream); n++ {
			f.write(name, slices.Concat(stream, stream[:n]))
			if got, err := f.open(Source{Path: f.at(name)}); status.Of(err) != status.Corrupt {
				t.Errorf("%s with %d of %d bytes: %d unpacked, %v", name, n, len(stream), len(got), err)
			}
		}
	}
}

func TestZstdThatStartsWithASkippableFrame(t *testing.T) {
	f := newFolder(t)
	f.write("d.raw.zst", slices.Concat([]byte("\x50\x2a\x4d\x18\x04\x00\x00\x00size"), zstdOf(t, disk)))
	if got, err := f.open(Source{Path: f.at("d.raw.zst")}); err != nil || !bytes.Equal(got, disk) {
		t.Errorf("%d bytes, %v", len(got), err)
	}
}

func TestXZOfEveryCheck(t *testing.T) {
	testenv.Programs(t, "xz")
	f := newFolder(t)
	f.run("head -c 80000 d.raw >part; for c in none crc32 crc64 sha256; do xz -0 -T2 --block-size=30001 -C $c <part; head -c 8 /dev/zero; done >d.xz")
	if got, err := f.open(Source{Path: f.at("d.xz")}); err != nil || !bytes.Equal(got, bytes.Repeat(disk[:80_000], 4)) {
		t.Errorf("%d bytes, %v", len(got), err)
	}
}

func TestUnknownZipMethodIsNoDamage(t *testing.T) {
	f, content := newFolder(t), zipOf(t, "d.raw", disk[:512])
	content[bytes.LastIndex(content, []byte("PK\x01\x02"))+10] = 9 // Deflate64
	f.write("d.zip", content)
	if _, err := f.open(Source{Path: f.at("d.zip")}); status.Of(err) != status.Unsupported || !strings.Contains(err.Error(), "`unzip ") {
		t.Error(err)
	}
}
