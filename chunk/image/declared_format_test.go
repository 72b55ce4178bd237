package image

import (
	"bytes"
	"encoding/binary"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

// guestDisk returns a raw disk to whose start a guest has written b.
func guestDisk(b []byte) []byte { return slices.Concat(b, make([]byte, 1<<20-len(b))) }

// asFixedVHD appends the footer of a fixed VHD to a disk.
func asFixedVHD(disk []byte) []byte {
	footer := make([]byte, 512)
	copy(footer, "conectix")
	binary.BigEndian.PutUint64(footer[48:], uint64(len(disk)))
	footer[63] = vhdFixed
	sum := uint32(0)
	for _, b := range footer {
		sum += uint32(b)
	}
	binary.BigEndian.PutUint32(footer[64:], ^sum)
	return slices.Concat(disk, footer)
}

// Whatever a guest has written, its disk is imported unchanged. Where no name says that it is raw, it is
// refused, and the refusal names a format with which it is imported unchanged.
func TestGuestsBytesChooseNoFormat(t *testing.T) {
	f := newFolder(t)
	for what, disk := range map[string][]byte{
		"tar":         guestDisk(tarOf(t, "boot.img", "another disk")),
		"qcow2":       guestDisk([]byte("QFI\xfb\x00\x00\x00\x03")),
		"dynamic VHD": guestDisk([]byte("conectix")),
		"fixed VHD":   asFixedVHD(guestDisk([]byte("x"))[:1<<20-512]),
	} {
		inTar := func(name string) []byte { return tarOf(t, name, string(disk)) }
		for _, c := range []struct {
			name    string
			content []byte
			needs   string // the format, if the name does not declare it
		}{
			{"d.raw", disk, ""}, {"D.ISO", disk, ""}, {"d-flat.vmdk", disk, ""}, {"d.vhd", asFixedVHD(disk), ""},
			{"d.raw.gz", gz(t, disk), ""}, {"d.tgz", gz(t, inTar("disk.raw")), ""}, {"d.zip", zipOf(t, "in/d.raw", disk), ""},
			{"d", disk, "raw"}, {"d.img", disk, "raw"}, {"d.img.zst", zstdOf(t, disk), "raw.zstd"}, {"d.tar.gz", gz(t, inTar("d.img")), "raw.tar.gzip"},
		} {
			f.write(c.name, c.content)
			web, _ := webFile{content: c.content}.serve(t)
			web.Path += "/" + c.name + "?v=1.qcow2"
			for _, src := range []Source{{Path: f.at(c.name)}, web, {Path: "-", InName: c.name}} {
				open := func() (b []byte, err error) {
					if src.In, err = os.Open(f.at(c.name)); err != nil {
						t.Fatal(err)
					}
					defer func() { _ = src.In.Close() }() // Open may have closed it
					return f.open(src)
				}
				got, err := open()
				if c.needs != "" {
					if status.Of(err) != status.Invalid || !strings.Contains(err.Error(), "--format "+c.needs+" ") {
						t.Errorf("%s in %s from %s: %d bytes, %v", what, c.name, src.Path, len(got), err)
					}
					src.Format = c.needs
					got, err = open()
				}
				if err != nil || !bytes.Equal(got, disk) {
					t.Errorf("%s in %s from %s as %q: %d bytes, %v", what, c.name, src.Path, src.Format, len(got), err)
				}
			}
		}
	}
}

func TestDiskThatWasCutOffChoosesNoFormat(t *testing.T) {
	f := newFolder(t)
	cut := guestDisk(tarOf(t, "boot.raw", string(disk[:4096])))[:500_001]
	for _, name := range []string{"d.raw", "d.img", "d"} {
		f.write(name, cut)
		if got, err := f.open(Source{Path: f.at(name)}); status.Of(err) != status.Invalid || !strings.Contains(err.Error(), "--format raw ") {
			t.Errorf("%s: %d bytes, %v", name, len(got), err)
		}
	}
}

func TestGuestsBytesChooseNoFormatOfAStream(t *testing.T) {
	disk := guestDisk(tarOf(t, "boot.img", "another disk"))
	for name, raw := range map[string]bool{"d.raw": true, "d.img": false} {
		src, _ := webFile{content: disk, etag: `"1"`}.serve(t)
		src.Path += "/" + name
		in, _, err := OpenStream(t.Context(), src)
		if in != nil {
			in.Close()
		}
		if (in != nil) != raw || (err == nil) != raw {
			t.Errorf("a download of %s: stream %v, %v", name, in != nil, err)
		}
		upload, tail := Source{Path: "-", InName: name}, &Tail{}
		if starts, _, err := upload.StartsRaw(bytes.NewReader(disk), int64(len(disk))); (err == nil) != raw || raw && !starts {
			t.Errorf("the start of an upload of %s: %v, %v", name, starts, err)
		}
		n, _ := io.Copy(tail, bytes.NewReader(asFixedVHD(disk))) // neither can fail
		if err := upload.EndsRaw(tail, n); (err == nil) != raw {
			t.Errorf("the end of an upload of %s: %v", name, err)
		}
	}
}

func TestOutputAgreesWithItsName(t *testing.T) {
	for _, c := range []struct {
		file, format string
		ok           bool
	}{
		{"v.raw", "", true}, {"v.img", "", true}, {"a.qcow2/v", "", true}, {"v-flat.vmdk", "", true}, {"v.qcow2", "raw", true},
		{"v.qcow2", "", false}, {"V.VHDX", "", false}, {"v.raw.gz", "", false}, {"v.tgz", "", false}, {"v.raw", "qcow2", false},
	} {
		if err := CheckOutput(c.file, c.format); (err == nil) != c.ok {
			t.Errorf("%s as %q: %v", c.file, c.format, err)
		}
	}
}
