package image

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"os"
	"os/exec"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

// cost is an image, and what becomes of it within a cap on memory and CPU time.
type cost struct {
	name    string
	content []byte
	says    string // part of the error, or "" if it opens
}

// TestOpenUnderACap is the process that checkCosts starts.
func TestOpenUnderACap(t *testing.T) {
	var limits processLimits
	var daemon bool
	if _, err := fmt.Sscan(flag.Arg(0), &limits.memoryBytes, &limits.cpuSeconds, &daemon); err != nil {
		return
	}
	if build, _ := debug.ReadBuildInfo(); !slices.Contains(build.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		if err := limits.apply(os.Getpid()); err != nil {
			t.Fatal(err)
		}
	}
	img, err := Open(t.Context(), Source{Path: flag.Arg(1), Say: t.Logf, Daemon: daemon, NBD: openExport})
	if err == nil {
		err = img.Close()
	}
	if says := flag.Arg(2); (err == nil) != (says == "") || err != nil && !strings.Contains(err.Error(), says) {
		t.Errorf("got %.500v, want %q", err, says)
	}
}

func checkCosts(t *testing.T, limits processLimits, daemon bool, costs ...cost) {
	f := &folder{t, t.TempDir()}
	for _, c := range costs {
		f.write(c.name, c.content)
		cmd := exec.Command(os.Args[0], "-test.run=^TestOpenUnderACap$", fmt.Sprint(limits.memoryBytes, limits.cpuSeconds, daemon), f.at(c.name), c.says)
		cmd.Env = append(os.Environ(), "GOMAXPROCS=2")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%s: %v: %.700s", c.name, err, out)
		}
		t.Logf("%s: %d bytes, %s of CPU time", c.name, len(c.content), cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime())
	}
}

// tarEntry returns a member without the end of an archive.
func tarEntry(t *testing.T, name, content string) []byte {
	b := tarOf(t, name, content)
	return b[:len(b)-2*tarBlock]
}

// tgzOfMembers returns a disk that follows count-1 other members.
func tgzOfMembers(t *testing.T, count int, name string) []byte {
	other := tarEntry(t, name, "")
	batch := min(100, count)
	return slices.Concat(bytes.Repeat(gz(t, bytes.Repeat(other, batch)), (count-1)/batch), gz(t, bytes.Repeat(other, (count-1)%batch)), gz(t, tarOf(t, "d.raw", "disk")))
}

func zipOfMembers(t *testing.T, count int, name string) []byte {
	var out bytes.Buffer
	z := zip.NewWriter(&out)
	for range count - 1 {
		if _, err := z.CreateRaw(&zip.FileHeader{Name: name}); err != nil {
			t.Fatal(err)
		}
	}
	w, err := z.Create("d.raw")
	if err == nil {
		_, err = w.Write([]byte("disk"))
	}
	if err = errors.Join(err, z.Close()); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

// sparseTar returns an archive whose disk is a hole but for its last 4 bytes.
func sparseTar(t *testing.T, size int64) []byte {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	err := w.WriteHeader(&tar.Header{Name: "d.raw", Size: 4, PAXRecords: map[string]string{ // the writer would drop the true names
		"gnu.sparse.size": fmt.Sprint(size), "gnu.sparse.numblocks": "1", "gnu.sparse.map": fmt.Sprint(size-4, ",4")}})
	if err == nil {
		_, err = w.Write([]byte("disk"))
	}
	if err = errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	return bytes.ReplaceAll(out.Bytes(), []byte("gnu."), []byte("GNU."))
}

// zstdZeros returns a frame of zeros whose window has 1<<windowLog bytes (RFC 8878).
func zstdZeros(windowLog byte, size int) []byte {
	frame := slices.Concat([]byte{0x28, 0xb5, 0x2f, 0xfd, 0, (windowLog - 10) << 3}, bytes.Repeat([]byte{2, 0, 0x10, 0}, size>>17))
	frame[len(frame)-4] |= 1 // the last block
	return frame
}

// xzOfBlocks returns a stream whose blocks have one byte each, and a dictionary of 1<<dictLog bytes.
func xzOfBlocks(count int, dictLog byte) []byte {
	sum := func(b ...byte) []byte { return binary.LittleEndian.AppendUint32(nil, crc32.ChecksumIEEE(b)) }
	header := []byte{2, 0, 0x21, 1, (dictLog - 12) * 2, 0, 0, 0}
	block := slices.Concat(header, sum(header...), []byte{1, 0, 0, 'x', 0, 0, 0, 0}, sum('x'))
	index := append(binary.AppendUvarint([]byte{0}, uint64(count)), bytes.Repeat([]byte{21, 1}, count)...)
	index = append(index, make([]byte, -len(index)&3)...)
	footer := append(binary.LittleEndian.AppendUint32(nil, uint32(len(index)/4)), 0, 1)
	return slices.Concat([]byte("\xfd7zXZ\x00\x00\x01"), sum(0, 1), bytes.Repeat(block, count), index, sum(index...), sum(footer...), footer, []byte("YZ"))
}

// Each parser gets the usual input, ten times that, the limit, and more. TestLongCosts has the limits that take long to reach.
func TestCosts(t *testing.T) {
	nested := func(levels int) []byte {
		b := []byte("disk")
		for range levels {
			b = gz(t, b)
		}
		return b
	}
	lying := zipOfMembers(t, 1<<16, "x") // has a zip64 end record
	binary.LittleEndian.PutUint64(lying[bytes.LastIndex(lying, []byte("PK\x06\x06"))+32:], 1<<30)
	oneSegment := slices.Concat(binary.LittleEndian.AppendUint64([]byte{0x28, 0xb5, 0x2f, 0xfd, 0xe0}, 32<<30), zstdZeros(17, 1<<30)[6:])
	longNames := bytes.Repeat(gz(t, tarEntry(t, strings.Repeat("n", 1<<19), "")), 1500)
	headersOnly := bytes.Repeat(gz(t, tarEntry(t, strings.Repeat("n", 1<<19), "")[:1<<19+2*tarBlock]), 1500)
	const members, window, tooLarge = "more than 100000 members", "more than 128 MiB of memory", "more than 1 PiB"
	costs := []cost{
		{"1.gz", nested(1), ""}, {"4.gz.gz.gz.gz", nested(nestedMax), ""}, {"5.gz.gz.gz.gz.gz", nested(nestedMax + 1), "more than 4 levels"},
		{"limit.tgz", tgzOfMembers(t, membersMax, "x"), ""}, {"over.tgz", tgzOfMembers(t, membersMax+1, "x"), members},
		{"name.tgz", tgzOfMembers(t, 1000, strings.Repeat("n", nameMax)), ""}, {"names.tgz", longNames, "longer than 4096 bytes"},
		{"headers.tgz", headersOnly, "sparse map exceed 1 MiB"}, {"over.tar", sparseTar(t, sizeMax+1), tooLarge},
		{"limit.zip", zipOfMembers(t, membersMax, "x"), ""}, {"over.zip", zipOfMembers(t, membersMax+1, "x"), members}, {"lying.zip", lying, members},
		{"names.zip", zipOfMembers(t, 4000, strings.Repeat("n", nameMax)), ""}, {"directory.zip", zipOfMembers(t, 4200, strings.Repeat("n", nameMax)), "more than 16 MiB"},
		{"limit.zst", zstdZeros(27, 160<<20), ""}, {"over.zst", zstdZeros(28, 1<<30), window}, {"segment.zst", oneSegment, window},
		{"limit.xz", xzOfBlocks(1, 27), ""}, {"over.xz", xzOfBlocks(1, 28), window}, {"blocks.xz", xzOfBlocks(xzBlocksMax+1, 20), "more than 1048576 blocks"},
	}
	for _, n := range []int{1, 10} {
		for _, c := range []cost{
			{"gz", bytes.Repeat(gz(t, disk), n), ""}, {"bz2", bytes.Repeat([]byte(smallBzip2), 50*n), ""}, {"xz", xzOfBlocks(500*n, 23), ""},
			{"zst", zstdZeros(23, n<<24), ""}, {"tgz", tgzOfMembers(t, 10*n, "x"), ""}, {"zip", zipOfMembers(t, 10*n, "x"), ""}, {"tar", sparseTar(t, int64(n)<<37), ""},
		} {
			costs = append(costs, cost{fmt.Sprint(n, "x.", c.name), c.content, ""})
		}
	}
	checkCosts(t, processLimits{memoryBytes: 384 << 20, cpuSeconds: 5}, true, costs...)
}

func TestLongCosts(t *testing.T) {
	testenv.Long(t)
	checkCosts(t, processLimits{memoryBytes: windowMax + 384<<20, cpuSeconds: 120}, false,
		cost{"window.zst", zstdZeros(31, 3<<30), ""}, cost{"over.zst", zstdZeros(32, 1<<30), "more than 2 GiB of memory"},
		cost{"blocks.xz", xzOfBlocks(xzBlocksMax, 20), ""},
		cost{"blank.zst", zstdZeros(17, 70<<30), ""}, cost{"blank.zst.gz", gz(t, zstdZeros(17, 60<<30)), ""})
}

func TestNestedBombIsRefusedEarly(t *testing.T) {
	f := newFolder(t)
	gigabyte := bytes.Repeat(gz(t, make([]byte, 16<<20)), 64)
	var declared bytes.Buffer
	z := zip.NewWriter(&declared)
	w, err := z.CreateRaw(&zip.FileHeader{Name: "d.raw", Method: zip.Deflate, CompressedSize64: 2, UncompressedSize64: 1 << 40})
	if err == nil {
		_, err = w.Write([]byte{3, 0}) // an empty block: the header must suffice
	}
	if err = errors.Join(err, z.Close()); err != nil {
		t.Fatal(err)
	}
	data := make([]byte, 8<<20)
	rand.Read(data)
	const over = "expands to more than 64 GiB"
	for _, c := range []cost{
		{"d.raw.zst.gz", gz(t, zstdZeros(17, 1<<40)), over},
		{"d.tgz", gz(t, tarOf(t, "d.raw.zst", string(zstdZeros(17, 1<<40)))), over},
		{"late.raw.zst.gz", gz(t, slices.Concat(zstdOf(t, data[:64<<10]), zstdZeros(17, 1<<40))), over},
		{"d.raw.gz.zst", zstdOf(t, bytes.Repeat(gigabyte, 100)), over},
		{"d.zip.gz", gz(t, declared.Bytes()), over},
		{"blank.raw.zst.gz", gz(t, zstdZeros(17, 1<<30)), ""},
		{"sparse.raw.zst.gz", gz(t, slices.Concat(zstdZeros(17, 1<<30), zstdOf(t, data))), ""},
	} {
		f.write(c.name, c.content)
		ctx, cancel := context.WithCancel(t.Context())
		var unpacked int64
		img, err := Open(ctx, Source{Path: f.at(c.name), Say: t.Logf, Busy: func(n int64) {
			if unpacked += n; unpacked > 1200<<20 {
				cancel()
			}
		}})
		if cancel(); err == nil {
			err = img.Close()
		}
		if (err == nil) != (c.says == "") || err != nil && !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: after %d MiB: %v", c.name, unpacked>>20, err)
		}
	}
}

func TestEveryDecompressorCountsItsOutput(t *testing.T) {
	f, zeros := newFolder(t), make([]byte, 1<<16)
	for form, content := range map[string][]byte{"gzip": gz(t, zeros), "bzip2": []byte(smallBzip2), "xz": xzOf(t, zeros), "zstd": zstdOf(t, zeros), "zip": zipOf(t, "d.raw", zeros)} {
		f.write(form, content)
		in, err := os.Open(f.at(form))
		if err != nil {
			t.Fatal(err)
		}
		o := newOpener(Source{Path: in.Name()})
		o.expansion.Store(int64(len(zeros)) - 1)
		if _, err := o.unpack(t.Context(), in, form); status.Of(err) != status.Invalid || !strings.Contains(err.Error(), "expands to more") {
			t.Errorf("%s: %v", form, err)
		}
		if err := in.Close(); err != nil {
			t.Error(err)
		}
	}
}

func TestCostsOfQemuImg(t *testing.T) {
	f := newFolder(t)
	f.run("for size in 100G 1T 2P; do qemu-img create -q -f qcow2 -o cluster_size=2M $size.qcow2 $size; done")
	checkCosts(t, processLimits{memoryBytes: 384 << 20, cpuSeconds: 5}, true,
		cost{"usual.qcow2", f.read("100G.qcow2"), ""}, cost{"large.qcow2", f.read("1T.qcow2"), ""}, cost{"over.qcow2", f.read("2P.qcow2"), "more than 1 PiB"})
}

func TestQemuImgRunsWithinLimits(t *testing.T) {
	f := newFolder(t)
	f.run(`printf '#!/bin/sh\nwhile [ $(ulimit -d) = unlimited ] || [ $(ulimit -t) = unlimited ]; do :; done
		echo "[$(ulimit -d), $(ulimit -t)]"; kill -KILL $$' >qemu-img; chmod +x qemu-img`)
	t.Setenv("PATH", f.dir)
	in, err := os.Open(f.at("d.raw"))
	if err != nil {
		t.Fatal(err)
	}
	var got []int
	err = errors.Join((&opener{name: "d"}).qemuImg(t.Context(), in, func(out *json.Decoder) error { return out.Decode(&got) }, "check"), in.Close())
	if !slices.Equal(got, []int{2 << 20, 63}) || status.Of(err) != status.Unsupported || !strings.Contains(err.Error(), "2 GiB of memory or 63 s") {
		t.Errorf("limits of %v KiB and seconds: %v", got, err)
	}
}
