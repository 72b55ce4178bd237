package policy

import (
	"encoding/json"
	"reflect"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// The arguments of tasks are stored in the metadata, and a later version may run them.
func TestStoredArguments(t *testing.T) {
	for stored, want := range map[string]any{
		`{"policy":"p","point":"p-1","volumeId":7,"repository":"r"}`:                           &Run{Policy: "p", Point: "p-1", VolumeID: 7, Repository: "r"},
		`{"policy":"p","point":"p-1","vm":"web","noBackup":"why"}`:                             &Run{Policy: "p", Point: "p-1", VM: "web", NoBackup: "why"},
		`{"policy":"p","point":"p-1","metadata":true}`:                                         &Run{Policy: "p", Point: "p-1", Metadata: true},
		`{"policy":"p","repository":"r","vm":"web","volumes":[7,8],"point":"p-1","boot":true}`: &Drill{Policy: "p", Repository: "r", VM: "web", Volumes: []uint64{7, 8}, Point: "p-1", Boot: true},
		`{"policy":"p","repository":"r","volume":"db","volumes":[7],"point":"p-1"}`:            &Drill{Policy: "p", Repository: "r", Volume: "db", Volumes: []uint64{7}, Point: "p-1"},
	} {
		got := reflect.New(reflect.TypeOf(want).Elem()).Interface()
		if err := json.Unmarshal([]byte(stored), got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s is read as %+v: %v", stored, got, err)
		}
	}
}

// Records are stored under these keys, and a subject's moment in the interval is derived from them.
func TestStoredKeys(t *testing.T) {
	for want, s := range map[string]*pb.PolicySubject{"metadata": {Metadata: true}, "vm:web:12": {Vm: "web", VmCreatedUnixNs: 12}, "volume:000000000000001f": {VolumeId: 31}} {
		if got := Key(s); got != want {
			t.Errorf("%v has the key %s, want %s", s, got, want)
		}
	}
}
