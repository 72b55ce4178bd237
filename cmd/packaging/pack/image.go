package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// packImage writes an OCI archive that holds one image index, with an image for each architecture.
func packImage(args []string) error {
	f := flag.NewFlagSet("image", flag.ExitOnError)
	file := f.String("o", "", "archive to write")
	ref := f.String("name", "", "NAME:TAG under which a container runtime imports the image")
	entrypoint := f.String("entrypoint", "", "program that a container runs")
	uncompressed := f.Bool("uncompressed", false, "do not compress the layers, for a faster import")
	if err := f.Parse(args); err != nil {
		return err
	}
	if *file == "" || *ref == "" || *entrypoint == "" || f.NArg() == 0 {
		return errors.New("usage: pack image -o FILE -name NAME:TAG -entrypoint PATH ARCH=DIR[,DIR] [ARCH=DIR[,DIR]]")
	}
	tag, err := name.NewTag(*ref, name.WithDefaultTag(""))
	if err != nil || tag.TagStr() == "" {
		return fmt.Errorf("-name %s is not of the form NAME:TAG", *ref)
	}
	var created int64
	if s := os.Getenv("SOURCE_DATE_EPOCH"); s != "" {
		if created, err = strconv.ParseInt(s, 10, 64); err != nil {
			return fmt.Errorf("SOURCE_DATE_EPOCH=%s is not a number of seconds", s)
		}
	}
	var index v1.ImageIndex = empty.Index
	for _, arg := range f.Args() {
		arch, dirs, ok := strings.Cut(arg, "=")
		if !ok || arch == "" || dirs == "" {
			return fmt.Errorf("%s is not of the form ARCH=DIR[,DIR]", arg)
		}
		config := &v1.ConfigFile{
			OS: "linux", Architecture: arch, Created: v1.Time{Time: time.Unix(created, 0).UTC()}, RootFS: v1.RootFS{Type: "layers"},
			Config: v1.Config{
				Entrypoint: []string{*entrypoint},
				Env:        []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"},
				Labels:     map[string]string{"org.opencontainers.image.version": tag.TagStr()},
			},
		}
		image, err := newImage(config, strings.Split(dirs, ","), *uncompressed)
		if err != nil {
			return err
		}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: image, Platform: config.Platform()})
	}
	return writeIndex(*file, tag, index)
}

// newImage returns an image with one layer for each directory.
func newImage(config *v1.ConfigFile, dirs []string, uncompressed bool) (v1.Image, error) {
	image, err := mutate.ConfigFile(mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON), config)
	if err != nil {
		return nil, err
	}
	for _, dir := range dirs {
		files, err := archive(dir, "")
		if err != nil {
			return nil, err
		}
		layer := static.NewLayer(files, types.OCIUncompressedLayer)
		if !uncompressed {
			if layer, err = tarball.LayerFromOpener(layer.Uncompressed, tarball.WithMediaType(types.OCILayer), tarball.WithCompressedCaching); err != nil {
				return nil, err
			}
		}
		if image, err = mutate.Append(image, mutate.Addendum{Layer: layer, History: v1.History{Created: config.Created}}); err != nil {
			return nil, err
		}
	}
	return image, nil
}

func writeIndex(file string, tag name.Tag, index v1.ImageIndex) (err error) {
	dir, err := os.MkdirTemp("", "pack")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	top, err := layout.Write(dir, empty.Index)
	if err != nil {
		return err
	}
	// Kubernetes asks containerd for a short name as docker.io/library/NAME.
	full := tag.Name()
	if tag.RegistryStr() == name.DefaultRegistry {
		full = "docker.io" + strings.TrimPrefix(full, name.DefaultRegistry)
	}
	names := map[string]string{"io.containerd.image.name": full, "org.opencontainers.image.ref.name": tag.TagStr()}
	if err := top.AppendIndex(index, layout.WithAnnotations(names)); err != nil {
		return err
	}
	files, err := archive(dir, "")
	if err != nil {
		return err
	}
	return replace(file, files)
}
