// This file decides as which format a file is read. A guest can write anything to its disk, including an
// archive or another disk's image, so the contents of a raw image must never choose. The file's name or
// the caller declares a format, and the contents only confirm it.

package image

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// sectorBytes divides the size of every disk.
const sectorBytes = 512

// suffixes maps the suffixes of file names to formats. "img" is missing, because it is used for all of them.
var suffixes = map[string]string{
	"raw": Raw, "iso": Raw, "qcow": "qcow", "qcow2": "qcow2", "qed": "qed", "vmdk": "vmdk", "vdi": "vdi", "vhd": "vpc", "vpc": "vpc", "vhdx": "vhdx",
	"hdd": "parallels", "hds": "parallels", "parallels": "parallels", "bochs": "bochs", "cloop": "cloop", "dmg": "dmg",
	"gz": "gzip", "gzip": "gzip", "bz2": "bzip2", "bzip2": "bzip2", "xz": "xz", "zst": "zstd", "zstd": "zstd",
	"tar": "tar", "ova": "tar", "box": "tar", "zip": "zip",
}

// shortSuffixes stand for two.
var shortSuffixes = map[string]string{"tgz": "tar.gz", "tbz": "tar.bz2", "tbz2": "tar.bz2", "txz": "tar.xz", "tzst": "tar.zst"}

// flatExtent matches the names of the raw files that belong to a VMDK descriptor.
var flatExtent = lazy.Regexp(`-(flat|f\d{3})\.vmdk$`)

// declaration lists formats as a file name does, with the outermost last, as in ".qcow2.gz".
type declaration string

// declaredByName returns what a file's name declares.
func declaredByName(name string) declaration {
	return declaration(flatExtent().ReplaceAllString(strings.ToLower(path.Base(name)), ".raw"))
}

// declaredByCaller returns what Source.Format declares.
func declaredByCaller(format string) declaration {
	words := strings.Split(strings.ToLower(format), ".")
	if words[0] == "img" {
		words[0] = Raw
	}
	return declaration(strings.TrimSuffix("."+strings.Join(words, "."), "."))
}

// outer returns the outermost format, or "" if there is none, and what is declared inside it.
func (d declaration) outer() (string, declaration) {
	suffix := strings.TrimPrefix(path.Ext(string(d)), ".")
	inner := strings.TrimSuffix(string(d), "."+suffix)
	if long := shortSuffixes[suffix]; long != "" {
		return declaration(inner + "." + long).outer()
	}
	return suffixes[suffix], declaration(inner)
}

// choose returns the format of a file of the given size, whose contents look like those in found.
func (o *opener) choose(found []fileFormat, size int64) (fileFormat, error) {
	named, _ := o.named.outer()
	required, _ := o.required.outer()
	if o.around != "" && len(found) > 0 && found[0].document == shortText { // no server packs its error
		found = nil
	}
	find := func(name string) int {
		return slices.IndexFunc(found, func(f fileFormat) bool { return f.name == name })
	}
	raw, mayBeDisk := fileFormat{name: Raw}, size%sectorBytes == 0 // otherwise it is misnamed, or a disk that was cut off
	switch {
	case required == Raw:
		return raw, nil
	case len(found) > 0 && found[0].document != nil:
		return found[0], nil
	case o.required == "" && len(found) == 0 && cmp.Or(named, Raw) != Raw:
		return raw, status.Errorf(status.Invalid, "%s is not in the format that its name stands for (%s), so it may be damaged: "+
			"get a new copy, or add --format raw%s to import the bytes unchanged", ids.ShellWord(o.name), named, o.around)
	case o.required == "" && (len(found) == 0 || named == Raw && mayBeDisk):
		return raw, nil
	case find(required) >= 0:
		return found[find(required)], nil
	case o.required != "" && (len(found) == 0 || !found[0].packed):
		return raw, status.Errorf(status.Invalid, "%s is not a %s image: its content is %s", o.name, o.required[1:], append(found, raw)[0].name)
	case o.required == "" && find(named) >= 0:
		return found[find(named)], nil
	case o.required != "", found[0].refusal != "":
		return found[0], nil
	}
	return raw, o.errUndeclared(found[0])
}

// enter notes that a compressed file or an archive is being unpacked.
func (o *opener) enter(format string) {
	for _, d := range []*declaration{&o.named, &o.required} {
		if outer, inner := d.outer(); outer == format {
			*d = inner
		}
	}
	o.around = "." + format + o.around
}

func (o *opener) errUndeclared(looks fileFormat) error {
	return status.Errorf(status.Invalid, "%s looks like %s, but no file name says so, and a guest could have written that to a raw disk: "+
		"add --format %[2]s%[3]s if it is %[2]s, or --format raw%[3]s to import the bytes unchanged", ids.ShellWord(o.name), looks.name, o.around)
}

// CheckOutput refuses to write a raw image to a file whose name declares another format, unless
// format is Raw. It refuses every other format.
func CheckOutput(file, format string) error {
	named, _ := declaredByName(file).outer()
	switch {
	case strings.EqualFold(format, Raw), format == "" && cmp.Or(named, Raw) == Raw:
		return nil
	case format != "":
		return status.Errorf(status.Invalid, "cannot write a %s image: export a raw one, and convert it with `qemu-img convert -f raw`", format)
	}
	return status.Errorf(status.Invalid, "the name %s stands for %s, but the image would be raw: use a name that ends in .raw, and convert "+
		"or compress that file; or add --format raw", ids.ShellWord(file), named)
}
