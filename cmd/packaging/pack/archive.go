package main

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path"
	"time"
)

// archive returns the tree dir as a tar file, with prefix before each name. The result does not
// depend on the files' owners or times, or on the umask.
func archive(dir, prefix string) ([]byte, error) {
	var out bytes.Buffer
	w, tree := tar.NewWriter(&out), os.DirFS(dir)
	err := fs.WalkDir(tree, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		h := &tar.Header{Name: path.Join(prefix, name), Mode: 0o755, ModTime: time.Unix(0, 0)}
		var data []byte
		switch d.Type() {
		case fs.ModeDir:
			h.Typeflag, h.Name = tar.TypeDir, h.Name+"/"
		case fs.ModeSymlink:
			h.Typeflag = tar.TypeSymlink
			h.Linkname, err = fs.ReadLink(tree, name)
		case 0:
			if info.Mode()&0o100 == 0 {
				h.Mode = 0o644
			}
			data, err = fs.ReadFile(tree, name)
			h.Typeflag, h.Size = tar.TypeReg, int64(len(data))
		default:
			err = fmt.Errorf("%s is not a file, a directory or a symbolic link", name)
		}
		if err != nil {
			return err
		}
		if err := w.WriteHeader(h); err != nil {
			return err
		}
		_, err = w.Write(data)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("cannot archive %s: %w", dir, err)
	}
	err = w.Close()
	return out.Bytes(), err
}

// replace writes a file so that an interruption leaves no partial file under its name.
func replace(file string, data []byte) error {
	if err := os.WriteFile(file+".new", data, 0o644); err != nil {
		return err
	}
	return os.Rename(file+".new", file)
}
