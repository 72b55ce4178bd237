// This file downloads the guest's kernel from Debian and unpacks it into the cache.

package guest

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// flavour is one of Debian's kernels, with the modules that the guest loads. Their dependencies are
// read from the modules. button and evdev make the power button work.
type flavour struct {
	dir     string   // in the cache
	meta    string   // a package that depends on the current kernel package
	modules []string // always loaded
	storage []string // added by Config.Storage
}

var (
	// cloud is small, and has ext4 built in.
	cloud = flavour{"kernel", "linux-image-cloud-amd64",
		[]string{"virtio_pci", "virtio_blk", "virtio_console", "button", "evdev"}, []string{"virtio_net", "nbd", "xfs", "isofs", "virtio_scsi", "sr_mod"}}
	// generic has the drivers for emulated hardware, which cloud lacks.
	generic = flavour{"kernel-generic", "linux-image-amd64",
		[]string{"ahci", "sd_mod", "sr_mod", "e1000e", "crc32c_generic", "ext4", "isofs", "button", "evdev"}, []string{"nbd", "xfs"}}
)

// These list the unpacked modules, in loading order: without the storage modules, and with them.
const (
	moduleOrderFile  = "modules.order"
	storageOrderFile = "modules.storage"
)

// ensureKernel returns the directory of an unpacked kernel: vmlinuz, the modules and
// moduleOrderFile. A cached kernel never expires, provided that it has the last storage module.
func (f flavour) ensureKernel(ctx context.Context, cache string, progress func(string)) (string, error) {
	root := filepath.Join(cache, f.dir)
	if err := os.MkdirAll(root, 0o755); err != nil {
		return "", status.Errorf(status.IO, "guest kernel cache: %w", err)
	}
	have, err := filepath.Glob(filepath.Join(root, "*", f.storage[len(f.storage)-1]+".ko"))
	if err != nil {
		return "", status.Errorf(status.Internal, "guest kernel cache: %w", err)
	}
	if len(have) > 0 {
		return filepath.Dir(slices.Max(have)), nil
	}
	tmp, err := os.MkdirTemp(cache, "unpack-")
	if err != nil {
		return "", status.Errorf(status.IO, "guest kernel cache: %w", err)
	}
	dir, err := f.fetchKernel(ctx, root, tmp, progress)
	if rerr := os.RemoveAll(tmp); err == nil && rerr != nil {
		return "", status.Errorf(status.IO, "guest kernel cache: %w", rerr)
	}
	return dir, err
}

// fetchKernel downloads the kernel package into tmp and keeps the needed parts in a directory below
// root.
func (f flavour) fetchKernel(ctx context.Context, root, tmp string, progress func(string)) (string, error) {
	pkg, err := kernelPackage(ctx, f.meta, progress)
	if err != nil {
		return "", err
	}
	progress("downloading " + pkg)
	if _, err := run(ctx, tmp, "apt-get", "download", "-q", pkg); err != nil {
		return "", status.Errorf(status.Unavailable, "download the guest kernel: %w", err)
	}
	debs, err := filepath.Glob(filepath.Join(tmp, "*.deb"))
	if err != nil || len(debs) != 1 {
		return "", status.Errorf(status.Unavailable, "apt-get download %s left %d packages, want 1", pkg, len(debs))
	}
	progress("unpacking " + filepath.Base(debs[0]))
	tree := filepath.Join(tmp, "tree")
	if _, err := run(ctx, tmp, "dpkg-deb", "-x", debs[0], tree); err != nil {
		return "", status.Errorf(status.IO, "unpack the guest kernel: %w", err)
	}
	slim := filepath.Join(tmp, "slim")
	if err := f.pickKernel(tree, slim); err != nil {
		return "", err
	}
	final := filepath.Join(root, strings.TrimSuffix(filepath.Base(debs[0]), ".deb"))
	if err := os.RemoveAll(final); err != nil { // an earlier version with fewer modules
		return "", status.Errorf(status.IO, "replace the guest kernel: %w", err)
	}
	if err := os.Rename(slim, final); err != nil {
		return "", status.Errorf(status.IO, "save the guest kernel: %w", err)
	}
	return final, nil
}

// kernelPackage resolves a meta package. It refreshes apt's package lists if necessary, since a fresh
// machine has none.
func kernelPackage(ctx context.Context, metaPackage string, progress func(string)) (string, error) {
	for try := 0; ; try++ {
		out, err := run(ctx, "", "apt-cache", "depends", metaPackage)
		if pkg := dependsOn(out, "linux-image-"); pkg != "" {
			return pkg, nil
		}
		if errors.Is(err, exec.ErrNotFound) {
			return "", status.Errorf(status.Unsupported, "the guest kernel comes from Debian packages, and this machine has no apt-cache: %w", err)
		}
		if try > 0 {
			return "", status.Errorf(status.NotFound, "apt cannot find the package %s; the guest kernel needs Debian 12 package sources for amd64", metaPackage)
		}
		progress("refreshing the package lists")
		if _, err := run(ctx, "", "apt-get", "update", "-q"); err != nil {
			return "", status.Errorf(status.Unavailable, "refresh the package lists for the guest kernel: %w", err)
		}
	}
}

// dependsOn reads the output of apt-cache depends.
func dependsOn(out []byte, prefix string) string {
	for line := range strings.SplitSeq(string(out), "\n") {
		if dep, ok := strings.CutPrefix(strings.TrimSpace(line), "Depends: "); ok && strings.HasPrefix(dep, prefix) {
			return dep
		}
	}
	return ""
}

// pickKernel copies the kernel and the wanted modules from an unpacked package.
func (f flavour) pickKernel(tree, slim string) error {
	kernels, err := filepath.Glob(filepath.Join(tree, "boot", "vmlinuz-*"))
	if err != nil || len(kernels) != 1 {
		return status.Errorf(status.Unsupported, "the kernel package holds %d kernels, want 1", len(kernels))
	}
	modules, err := findModules(tree)
	if err != nil {
		return err
	}
	depends := func(name string) ([]string, error) {
		file, ok := modules[name]
		if !ok {
			return nil, status.Errorf(status.NotFound, "the kernel package has no module %s", name)
		}
		return moduleDepends(file)
	}
	small, err := loadOrder(f.modules, depends)
	if err != nil {
		return err
	}
	order, err := loadOrder(slices.Concat(f.modules, f.storage), depends)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(slim, 0o755); err != nil {
		return status.Errorf(status.IO, "save the guest kernel: %w", err)
	}
	if err := os.Rename(kernels[0], filepath.Join(slim, "vmlinuz")); err != nil {
		return status.Errorf(status.IO, "save the guest kernel: %w", err)
	}
	for _, name := range order {
		if err := os.Rename(modules[name], filepath.Join(slim, name+".ko")); err != nil {
			return status.Errorf(status.IO, "save module %s: %w", name, err)
		}
	}
	for name, list := range map[string][]string{moduleOrderFile: small, storageOrderFile: order} {
		if err := os.WriteFile(filepath.Join(slim, name), []byte(strings.Join(list, "\n")+"\n"), 0o644); err != nil {
			return status.Errorf(status.IO, "save the guest kernel: %w", err)
		}
	}
	return nil
}

// findModules maps each module's name to its file.
func findModules(tree string) (map[string]string, error) {
	out := map[string]string{}
	err := filepath.WalkDir(filepath.Join(tree, "lib", "modules"), func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if name, ok := strings.CutSuffix(d.Name(), ".ko"); ok && !d.IsDir() {
			out[moduleName(name)] = p
		}
		return nil
	})
	if err != nil {
		return nil, status.Errorf(status.IO, "read the kernel's modules: %w", err)
	}
	return out, nil
}

// run runs a program and returns its stdout; its stderr is in the error.
func run(ctx context.Context, dir, name string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return out, status.Errorf(status.Of(err), "%s: %w: %s", name, err, strings.TrimSpace(lastBytes(stderr.Bytes(), 1000)))
	}
	return out, nil
}

func lastBytes(b []byte, n int) string {
	if len(b) > n {
		b = b[len(b)-n:]
	}
	return string(b)
}
