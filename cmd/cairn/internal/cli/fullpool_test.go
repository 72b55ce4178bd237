package cli

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"

	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
)

// Sizes of the volumes that fill the pool, their chunks, and each write.
const poolVolume, poolChunk, poolPiece = 256 << 20, 64 << 20, 1 << 20

// fullPool is a cluster whose volumes are written from their beginnings on, until there
// is no room.
type fullPool struct {
	*node
	devs    map[string]*nbdclient.Client
	written map[string]int64 // how far
}

func (p *fullPool) attach(names ...string) {
	p.t.Helper()
	for _, name := range names {
		dev, err := nbdclient.Dial(context.Background(), p.ok("volume", "attach", name, "--host", "host-1"), nil)
		if err != nil {
			p.t.Fatal(err)
		}
		p.devs[name] = dev
	}
}

func (p *fullPool) write(name string, val byte, off int64) error {
	_, err := p.devs[name].WriteAt(bytes.Repeat([]byte{val}, poolPiece), off)
	return err
}

// fill goes on where the last one ended.
func (p *fullPool) fill(name string) (err error) {
	for ; p.written[name] < poolVolume && err == nil; p.written[name] += poolPiece {
		if err = p.write(name, 1, p.written[name]); err != nil {
			return err
		}
	}
	return err
}

// over writes over everything there is, and reads it.
func (p *fullPool) over(val byte) {
	p.t.Helper()
	got := make([]byte, poolPiece)
	for name, end := range p.written {
		for off := int64(0); off < end; off += poolPiece {
			if err := p.write(name, val, off); err != nil {
				p.t.Fatalf("what is there at %d of %s cannot be written over: %v", off, name, err)
			}
		}
		for off := int64(0); off < end; off += poolPiece {
			if _, err := p.devs[name].ReadAt(got, off); err != nil || !bytes.Equal(got, bytes.Repeat([]byte{val}, poolPiece)) {
				p.t.Fatalf("%d of %s is not what was written: %v", off, name, err)
			}
		}
		if err := p.devs[name].Flush(); err != nil {
			p.t.Fatal(err)
		}
	}
}

// On full stores new data is refused, and what is there is written over, trimmed and
// flushed as ever: while somebody is refused, after a restart of everything, and a
// detach has nothing to wait for. Status has said so in time. With room again the guest
// goes on.
func TestAFullPool(t *testing.T) {
	p := &fullPool{node: startUp(t, dir(t), "--store-size", "512M"), devs: map[string]*nbdclient.Client{}, written: map[string]int64{}}
	for _, name := range []string{"v", "w"} {
		p.ok("volume", "create", name, "--size", "256M")
		p.attach(name)
		for off := int64(0); off < poolVolume; off += poolChunk { // every chunk has its place
			if _, err := p.devs[name].WriteAt([]byte{9}, off); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := p.fill("v"); err != nil {
		t.Fatalf("the pool is full too soon: %v", err)
	}
	until(t, "status says in time that room gets short", func() bool {
		says := p.cairn("status").out
		return strings.Contains(says, "left for new data")
	})
	if err := p.fill("w"); !errors.Is(err, status.NoSpace) {
		t.Fatalf("the pool is full, and a write ends with %v", err)
	}
	p.over(2)
	if err := p.fill("w"); !errors.Is(err, status.NoSpace) {
		t.Fatalf("the pool is still full, and a write ends with %v", err)
	}
	p.says(2, "100 % full: 0 B left for new data")
	p.ok("volume", "detach", "w")
	p.attach("w")
	p.over(3)
	p.interrupt()
	p.node = startUp(t, p.dir)
	p.attach("v", "w")
	p.over(4)
	p.ok("volume", "detach", "v")
	p.ok("volume", "rm", "v", "--now")
	delete(p.written, "v")
	until(t, "the guest goes on when there is room", func() bool { return p.fill("w") == nil })
	p.over(5)
}
