// This file recognises the text files that are mistaken for images: the page that a server sends instead
// of one, and the description of a VM.

package image

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// documentMax is the size above which a file of whole sectors is a disk, whatever its guest has written.
	documentMax = 16 << 20
	searchBytes = 1 << 20 // of a description, for the names of its disks
	disksShown  = 8
)

// document is a kind of text file.
type document struct {
	name, advice string
	mark         *regexp.Regexp // matches its start
	disks        *regexp.Regexp // whose group is the name of a disk; optional
}

const importDisks = "import each of its disks"

var webPage = &document{"a web page", "use the link to the image itself, which must work without a login",
	regexp.MustCompile(`(?is)^\s*(<.*)?<(!doctype html|html|head|body|meta|script|title|h1|div|p)[\s>]`), nil}

// shortText is any text of less than a sector.
var shortText = &document{name: "a short text", advice: "look at it for a server's error or the link to the image"}

// documents are ordered by priority.
var documents = []*document{
	{"the OVF description of a VM", importDisks, regexp.MustCompile(`(?s)^\s*(<.*)?<(\w+:)?Envelope[\s>]`),
		regexp.MustCompile(`<(?:\w+:)?File\s[^>]*?href=["']([^"']+)`)},
	{"the libvirt description of a VM", importDisks, regexp.MustCompile(`(?s)^\s*(<.*)?<domain\s[^>]*type=`),
		regexp.MustCompile(`(?s)<disk\s[^>]*device=.disk.*?<source\s[^>]*?(?:file|dev|volume|name)=["']([^"']+)`)},
	{"the VirtualBox description of a VM", importDisks, regexp.MustCompile(`(?s)^\s*(<.*)?<VirtualBox\s`),
		regexp.MustCompile(`<HardDisk\s[^>]*?location="([^"]+)`)},
	webPage,
	{"an XML document", "look at it for a server's error or the link to the image", regexp.MustCompile(`^\s*<(\?xml|Error>)`), nil},
	{"a JSON document", "look at it for a server's error or the link to the image", regexp.MustCompile(`^\s*\{\s*"[^"]*"\s*:`), nil},
	{"a Git LFS pointer", "fetch the image with `git lfs pull`", regexp.MustCompile(`^version https://git-lfs`), nil},
	{"the VMware description of a VM", importDisks, regexp.MustCompile(`(?im)^(\.encoding|config\.version|virtualHW\.version)\s*=\s*"`),
		regexp.MustCompile(`(?i)\.fileName\s*=\s*"([^"]+\.vmdk)"`)},
	{"the Proxmox VE configuration of a VM", "find its disks with `pvesm path`, and import each", regexp.MustCompile(`(?m)^(ostype|smbios1|vmgenid|(scsi|virtio|sata|ide)\d+): \S`),
		regexp.MustCompile(`(?m)^(?:scsi|virtio|sata|ide)\d+: (?:file=)?(/dev/[^,\s]+|[^,\s]*-disk-[^,\s]+)`)},
}

// textOf decodes the start of a file. It returns nil unless that is text.
func textOf(head []byte) []byte {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), head) // a character may be cut off
	if bytes.ContainsFunc(text, func(r rune) bool { return r < '\t' }) {
		return nil
	}
	return text
}

// documentOf returns the kind of a file of the given size that starts with head, or nil.
func documentOf(head []byte, size int64) *document {
	if size > documentMax && size%sectorBytes == 0 {
		return nil
	}
	text := textOf(head)
	if i := slices.IndexFunc(documents, func(d *document) bool { return d.mark.Match(text) }); i >= 0 {
		return documents[i]
	}
	if size > 0 && size < sectorBytes && len(text) > 0 && utf8.Valid(text) {
		return shortText
	}
	return nil
}

// isWebPage reports whether an unread response is HTML by its type. Some servers give that type to
// every file, so it must also be text, and not a better known kind of it.
func (r *response) isWebPage() bool {
	head, _ := r.Peek(headBytes) // a short file is no error
	return strings.HasPrefix(strings.ToLower(r.Header.Get("Content-Type")), "text/html") && r.ContentLength <= documentMax &&
		len(textOf(head)) > 0 && recognise(head, nil, 0) == nil
}

func (d *document) format() fileFormat {
	return fileFormat{name: d.name, refusal: "%[1]s is " + d.name + ", not a disk image: " + d.advice, document: d}
}

// refuse returns the error for a format that has a refusal. It names the disks that f describes.
func (o *opener) refuse(form fileFormat, f io.ReaderAt) error {
	refusal := fmt.Sprintf(form.refusal, ids.ShellWord(o.name))
	if form.document == nil {
		return status.Errorf(status.Unsupported, "%s", refusal)
	}
	var err error
	if form.document.disks != nil {
		var start []byte
		start, err = io.ReadAll(io.NewSectionReader(f, 0, searchBytes))
		var disks []string
		for _, m := range form.document.disks.FindAllSubmatch(textOf(start), disksShown) {
			if disk := fmt.Sprintf("%.200q", m[1]); !slices.Contains(disks, disk) {
				disks = append(disks, disk)
			}
		}
		if disks != nil {
			refusal += " (" + strings.Join(disks, ", ") + ")"
		}
	}
	return errors.Join(status.Errorf(status.Invalid, "%s; or add --format raw%s to import the text unchanged", refusal, o.around), err)
}
