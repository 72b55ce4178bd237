package backupops

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A manifest of version 1 is read without losing a field, and one that is newer or invalid is refused.
func TestVMManifestFormat(t *testing.T) {
	content, err := os.ReadFile("testdata/vm-manifest-1.json")
	if err != nil {
		t.Fatal(err)
	}
	m, vm, err := parseManifest("web", content)
	if err == nil {
		m.Definition, err = protojson.Marshal(vm)
	}
	again, merr := json.Marshal(m)
	var was, is any
	if err := errors.Join(err, merr, json.Unmarshal(content, &was), json.Unmarshal(again, &is)); err != nil || fmt.Sprint(was) != fmt.Sprint(is) {
		t.Fatalf("written again it is %s, %v", again, err)
	}
	if is := networkCommand(vm.Nics[0]); is != "cairn vm network create lan --bridge br0 --vlan 7 --subnet 10.0.5.0/24 --gateway 10.0.5.1 --dns 10.0.5.1" {
		t.Errorf("its network is created by %s", is)
	}
	for _, x := range []struct {
		old, new string
		kind     status.Kind
	}{
		{`"cpus"`, `"laterField": 1, "cpus"`, status.OK},
		{`"version": 1`, `"version": 3`, status.Unsupported},
		{`"version": 1,`, ``, status.Corrupt},
		{`"backup": "web@`, `"backup": "web`, status.Corrupt},
		{`{"name": "web-tpm"`, `{"name": "other"`, status.Corrupt},
		{`"cpus": 2`, `"cpus": "two"`, status.Corrupt},
		{`{`, `[`, status.Corrupt},
	} {
		if _, _, err := parseManifest("web", []byte(strings.Replace(string(content), x.old, x.new, 1))); status.Of(err) != x.kind {
			t.Errorf("%s for %s: %v, want %v", x.new, x.old, err, x.kind)
		}
	}
}

// A VM's backup is complete only with its manifest and all the backups that this names.
func TestVMBackupsOfListing(t *testing.T) {
	part := func(volume, id string) *backup.Index { return &backup.Index{Volume: volume, ID: id, VM: "web"} }
	manifest := func(id string) *backup.Index {
		return &backup.Index{Volume: manifestName("web"), ID: id, VM: "web", Parts: []string{"a@" + id, "b@" + id}}
	}
	l := backup.Listing{
		Complete:  []*backup.Index{part("a", "1"), part("b", "1"), part("a", "2"), part("a", "3"), part("b", "3"), part("a", "4"), {Volume: "db", ID: "1"}},
		Running:   []*backup.Index{part("b", "2"), manifest("3")},
		Documents: []*backup.Index{manifest("1"), manifest("2"), {Volume: backup.DocumentName(backup.DocumentMeta, "c"), ID: "1"}},
		Damaged:   []backup.Damaged{{Volume: manifestName("web"), ID: "4", Err: errors.New("bad")}, {Volume: "db", ID: "2", Err: errors.New("bad")}},
	}
	var is []string
	for _, b := range vmBackupsOf(l) {
		is = append(is, fmt.Sprint(b.Name(), " ", b.Complete, b.Manifest, b.Volumes, b.Missing, b.Damaged))
	}
	want := "web@1 true true [a@1 b@1] []; web@2 false true [a@2 b@2] [b@2]; web@3 false false [a@3 b@3] []; web@4 false false [a@4] []bad"
	if strings.Join(is, "; ") != want {
		t.Errorf("%q", is)
	}
}

// A bare name never selects another cluster's VM of that name.
func TestVMNameOfSeveralClustersIsAmbiguous(t *testing.T) {
	h := &fakeHost{t: t}
	h.row = h.register(t.TempDir())
	h.addBackup(&backup.Index{Volume: manifestName("web"), ID: "1", ClusterUUID: "a", CutUnixNs: 1})
	h.addBackup(&backup.Index{Volume: manifestName("web"), ID: "2", ClusterUUID: "b", CutUnixNs: 2})
	ask := func(name, cluster string) error {
		return h.ask(RepoList, "vm-manifest", backupQuery{Name: name, Cluster: &cluster}, new(any))
	}
	if err := ask("web", "a"); status.Of(err) != status.Conflict || !strings.Contains(err.Error(), " web@1 of this cluster") {
		t.Errorf("in the first cluster: %v", err)
	}
	if err := errors.Join(ask("web", "b"), ask("web@2", "a")); err != nil {
		t.Error(err)
	}
}

func TestVolumeNamesForACopy(t *testing.T) {
	long := strings.Repeat("x", volumeops.VolumeNameMax)
	vm := &pb.VM{Name: "acme.web", Volume: "acme.web", Needs: &pb.VMNeeds{Tenant: "acme"}, Disks: []string{"acme.web-logs", "acme.logs", "acme.website", long, "id:7"}}
	names := vmops.VolumeNamesFor(vm, "acme.b")
	var is []string
	for _, was := range state.VolumesOf(vm) {
		is = append(is, names[was])
	}
	if fmt.Sprint(is) != "[acme.b acme.b-logs acme.b-disk2 acme.b-website acme.b-disk4 acme.b-disk5]" {
		t.Errorf("%v", is)
	}
}
