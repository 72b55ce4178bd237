package guest

import (
	"context"
	"os"
	"path/filepath"

	"github.com/cairnstore/cairn/proto/status"
)

// with returns the image with a local program added as bin/NAME, along with its libraries. It
// writes the new initrd to dir.
func (img Image) with(ctx context.Context, dir, name, program string) (Image, error) {
	base, err := os.ReadFile(img.Initrd)
	if err != nil {
		return Image{}, status.Errorf(status.IO, "guest initrd: %w", err)
	}
	libs, err := libraries(ctx, program)
	if err != nil {
		return Image{}, err
	}
	a := &archive{}
	if err := addFile(a, "bin/"+name, program); err != nil {
		return Image{}, err
	}
	needed := map[string]bool{}
	for _, l := range libs {
		needed[l] = true
	}
	if err := addLibraries(a, needed); err != nil {
		return Image{}, err
	}
	// The kernel unpacks concatenated archives, each aligned to four bytes. This one is
	// uncompressed, because decompressing on an emulated CPU is slower than copying.
	for len(base)%4 != 0 {
		base = append(base, 0)
	}
	img.Initrd = filepath.Join(dir, "initrd-"+name)
	if err := writeFile(img.Initrd, append(base, a.bytes()...), 0o644); err != nil {
		return Image{}, status.Errorf(status.IO, "keep the initrd: %w", err)
	}
	return img, nil
}
