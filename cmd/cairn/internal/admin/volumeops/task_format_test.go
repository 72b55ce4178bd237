package volumeops

import (
	"encoding/json"
	"reflect"
	"testing"

	"github.com/cairnstore/cairn/chunk/image"
)

// Arguments and cursors are stored in the metadata, and a task may resume under a later version.
// Joining a task also needs the same bytes for the same arguments.
func TestStoredArgumentsAndCursorsOfTasks(t *testing.T) {
	for stored, want := range map[string]any{
		`{"volume":7}`:              &flattenArgs{Volume: 7},
		`{"volume":7,"key":"acme"}`: &rekeyArgs{Volume: 7, Key: "acme"},
		`{"name":"v","url":"u","source":{"cairn.source":"a"}}`: &importArgs{Name: "v", URL: "u", Source: map[string]string{sourceTag: "a"}},
		`{"name":"v","sizeBytes":4096,"replicas":2,"key":"k","image":true,"url":"https://example.net/a","format":"raw","sha256":"AQI="}`: &importArgs{
			Name: "v", SizeBytes: 4096, Replicas: 2, Key: "k", Image: true, URL: "https://example.net/a", Format: "raw", SHA256: []byte{1, 2}},
		`{"sha256":"AQI=","volume":7,"offset":1048576}`: &importCursor{SHA256: []byte{1, 2}, Volume: 7, Offset: 1 << 20},

		`{"sha256":null,"volume":7,"offset":0,"stream":{"size":9,"version":"v","offset":4,"hash":"AQI="}}`: &importCursor{Volume: 7,
			Stream: &image.Position{Size: 9, Version: "v", Offset: 4, Hash: []byte{1, 2}}},
	} {
		got := reflect.New(reflect.TypeOf(want).Elem()).Interface()
		if err := json.Unmarshal([]byte(stored), got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s is read as %+v: %v", stored, got, err)
		}
		if written, err := json.Marshal(want); err != nil || string(written) != stored {
			t.Errorf("%+v is written as %s: %v", want, written, err)
		}
	}
}
