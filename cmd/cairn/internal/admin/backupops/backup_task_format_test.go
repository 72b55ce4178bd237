package backupops

import (
	"encoding/json"
	"testing"
)

// Some of these types are also requests, whose tags define the HTTP API.
func TestStoredArgumentsOfBackupTasks(t *testing.T) {
	const (
		restore = `{"backup":"a@1","name":"b","replicas":2,"tenant":"","key":"k","unencrypted":true,"tags":{"x":"y"},"bare":true,"bytesPerSecond":9,"salvage":true,`
		asOf    = `"asOf":"2026-01-02T00:00:00Z"}`
	)
	for stored, args := range map[string]any{
		`{}`:               new(SweepRepository),
		`{"abandon":true}`: new(SweepRepository),
		`{"vm":"a"}`:       new(BackUpVM),
		restore + asOf:     new(restoreArguments),

		`{"vm":"a","full":true,"bytesPerSecond":9,"without":["d"]}`:             new(BackUpVM),
		`{"backup":"a@1","into":"b","without":["d"],"bytesPerSecond":9,` + asOf: new(inPlaceArguments),

		restore + `"hostname":"h","nics":[{"bridge":"br0"}],"noNics":true,"newAddresses":true,"without":["d"],` + asOf: new(vmRestoreArguments),
	} {
		if err := json.Unmarshal([]byte(stored), args); err != nil {
			t.Errorf("%s: %v", stored, err)
		}
		if written, err := json.Marshal(args); err != nil || string(written) != stored {
			t.Errorf("%s is written as %s: %v", stored, written, err)
		}
	}
}
