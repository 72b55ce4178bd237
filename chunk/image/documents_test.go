package image

import (
	"bytes"
	"net/http"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"github.com/cairnstore/cairn/proto/status"
)

// sampleDocuments has files by what their refusal must say.
var sampleDocuments = map[string]string{
	"is a web page, not": "\n<!DOCTYPE html>\n<html><head><title>Log in</title>",
	"is a web page":      `<?xml version="1.0"?><!-- a mirror --><html xmlns="http://www.w3.org/1999/xhtml">`,
	"a web page, not a":  "<h1>404 Not Found</h1>\n",
	"is an XML document": `<?xml version="1.0"?><Error><Code>AccessDenied</Code></Error>`,
	"is a JSON document": `{ "message": "Not Found" }`,
	"`git lfs pull`":     "version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 5\n",
	`("a.vmdk", "b.vmdk")`: `<?xml version="1.0"?><ovf:Envelope xmlns:ovf="x"><ovf:References><ovf:File ovf:id="1" ovf:href="a.vmdk"/>` +
		strings.Repeat(" ", 2*headBytes) + `<ovf:File ovf:href="b.vmdk"/>`,
	`VMware description of a VM, not a disk image: import each of its disks ("app.vmdk")`: "#!/usr/bin/vmware\r\n.encoding = \"UTF-8\"\r\n" +
		"ide1:0.fileName = \"cd.iso\"\r\nscsi0:0.fileName = \"app.vmdk\"\r\n",
	`("/images/app.qcow2", "/dev/vg/data")`: "<!--\nWARNING: THIS IS AN AUTO-GENERATED FILE.\n-->\n<domain type='kvm'><title>app</title><devices>\n" +
		"<disk type='file' device='disk'><driver name='qemu'/><source file='/images/app.qcow2'/></disk>\n" +
		"<disk type='file' device='cdrom'><source file='cd.iso'/></disk><disk type='block' device='disk'><source dev='/dev/vg/data'/></disk>",
	`("app.vdi")`: `<?xml version="1.0"?><VirtualBox version="1.19"><HardDisk uuid="{1}" location="app.vdi"/>`,
	"`pvesm path`, and import each (\"lvm:vm-100-disk-0\");": "#notes\nboot: order=scsi0\nide2: local:iso/cd.iso,media=cdrom\n" +
		"scsi0: lvm:vm-100-disk-0,size=32G\n\n[monday]\nscsi0: lvm:vm-100-disk-0,size=32G\n",
}

func TestDocumentsAreRefused(t *testing.T) {
	f := newFolder(t)
	for says, text := range sampleDocuments {
		wide, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text)
		if err != nil {
			t.Fatal(err)
		}
		sectors := text + strings.Repeat(" ", -len(text)&(sectorBytes-1))
		for name, content := range map[string]string{"d": text, "d.qcow2": "\ufeff" + text, "d.xml": wide, "d.iso": sectors} {
			f.write(name, []byte(content))
			if _, err := f.open(Source{Path: f.at(name)}); status.Of(err) != status.Invalid || !strings.Contains(err.Error(), says) {
				t.Errorf("%s does not say %s: %v", name, says, err)
			}
			if got, err := f.open(Source{Path: f.at(name), Format: Raw}); err != nil || string(got) != content {
				t.Errorf("%s as raw: %d bytes, %v", name, len(got), err)
			}
			upload := Source{Path: "-", InName: name}
			if _, _, err := upload.StartsRaw(strings.NewReader(content), int64(len(content))); status.Of(err) != status.Invalid {
				t.Errorf("an upload of %s that %s: %v", name, says, err)
			}
		}
	}
}

func TestShortTextIsRefused(t *testing.T) {
	f := newFolder(t)
	f.write("d.raw", []byte("Not Found\n"))
	if _, err := f.open(Source{Path: f.at("d.raw")}); status.Of(err) != status.Invalid || !strings.Contains(err.Error(), "is a short text") {
		t.Error(err)
	}
}

func TestDisksWithTextAreNoDocuments(t *testing.T) {
	page := []byte("<html>" + strings.Repeat(" ", headBytes))
	for size, head := range map[int64][]byte{1 << 20: guestDisk([]byte("<html>"))[:headBytes], 1 << 30: page, 33_000: streamed[:headBytes]} {
		if found := recognise(head, nil, size); found != nil {
			t.Errorf("a disk of %d bytes is %s", size, found[0].name)
		}
	}
}

func TestFileThatContradictsItsNameIsRefused(t *testing.T) {
	f := newFolder(t)
	for _, name := range []string{"d.qcow2", "d.raw.xz", "d.ova"} {
		for _, content := range [][]byte{[]byte("Not Found\n"), append(make([]byte, 4096), strings.Repeat("data", 1024)...)} { // its header is gone
			f.write(name, content)
			if _, err := f.open(Source{Path: f.at(name)}); status.Of(err) != status.Invalid || !strings.Contains(err.Error(), "--format raw") {
				t.Errorf("%s of %d bytes: %v", name, len(content), err)
			}
		}
	}
}

func TestDownloadWithTheTypeOfAWebPage(t *testing.T) {
	for _, c := range []struct {
		content []byte
		format  string
		ok      bool
	}{{[]byte("Please log in."), "", false}, {[]byte("Please log in."), Raw, true}, {guestDisk([]byte("<html>")), "", true}} {
		answers(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/html; charset=utf-8")
			whole(c.content, "")(w, r)
		})
		got, err := fetch(t, Source{Path: "http://example.com/installer.iso", Format: c.format})
		if bytes.Equal(got, c.content) != c.ok || !c.ok && !strings.Contains(err.Error(), "is a web page") {
			t.Errorf("%.20q as %q: %v", c.content, c.format, err)
		}
	}
}
