package backupops

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestWarnOfPlainHTTP(t *testing.T) {
	for endpoint, warns := range map[string]bool{
		"": false, "https://s3.example": false, "http://127.0.0.2:9000": false, "http://[::1]:9000": false, "http://LocalHost": false,
		"http://s3.example": true, "HTTP://192.0.2.1:9000": true, "http://localhost.example": true,
	} {
		for _, encrypted := range []bool{false, true} {
			said := ""
			WarnOfPlainHTTP(func(f string, a ...any) { said = fmt.Sprintf(f, a...) }, endpoint, encrypted)
			if (said != "") != warns || strings.Contains(said, "not encrypted") != (warns && !encrypted) {
				t.Errorf("%q, encrypted %v: %q", endpoint, encrypted, said)
			}
		}
	}
}

func TestShortPassphraseIsRefused(t *testing.T) {
	for passphrase, short := range map[string]bool{"a": true, "elevenchars": true, "ääääääää": true, "twelve chars": false,
		"gr\xf6\xdfer als f\xfcnfzig": true, strings.Repeat("a\x00", 12): true} {
		for _, allowed := range []bool{false, true} {
			r := AddRepository{PassphraseOption: PassphraseOption{allowed}, Passphrase: passphrase}
			if err := r.chooseSecrets(t.Context(), &pb.Repository{}, locationState{}, new(repoSetup)); (err != nil) != (short && !allowed) {
				t.Errorf("%q, allowed %v: %v", passphrase, allowed, err)
			}
			if err := r.chooseSecrets(t.Context(), &pb.Repository{}, locationState{true, true}, new(repoSetup)); err != nil {
				t.Errorf("%q of an existing repository: %v", passphrase, err)
			}
		}
	}
}

func TestPassphraseReachesTheHostUnchanged(t *testing.T) {
	for _, saved := range []string{"gr\xf6\xdfer als f\xfcnfzig\n", "\xff\xfe" + strings.Repeat("a\x00", 12)} {
		for _, exists := range []bool{false, true} {
			given := backup.PassphraseIn([]byte(saved))
			var sent, received repoSetup
			err := AddRepository{PassphraseOption: PassphraseOption{true}, Passphrase: given.Text, Saved: given.Saved}.chooseSecrets(t.Context(), &pb.Repository{}, locationState{exists, exists}, &sent)
			b, jsonErr := json.Marshal(sent)
			if err := cmp.Or(err, jsonErr, json.Unmarshal(b, &received)); err != nil || !reflect.DeepEqual(received.passphrase(), given) {
				t.Errorf("%q arrives as %q, %v", saved, received.passphrase().Text, err)
			}
		}
	}
}

// behindHTTP is a bucket in memory that claims to be on another machine.
type behindHTTP struct{ backup.Bucket }

func (behindHTTP) Endpoint() string { return "http://s3.example" }

func TestOnlyANewUnencryptedRepositoryNeedsTLS(t *testing.T) {
	ctx, b := t.Context(), behindHTTP{backup.NewMemStorage(false, time.Now()).Direct()}
	s := Backups(admintest.NewTaskMeta(t).Session(nil))
	for i, allowed := range []bool{false, true, false} { // the second creates it
		r := AddRepository{Unencrypted: true, HTTPOption: HTTPOption{allowed}}
		added := r.chooseSecrets(ctx, &pb.Repository{Endpoint: b.Endpoint()}, locationState{Exists: i == 2}, new(repoSetup))
		if _, opened := s.openOrCreateIn(ctx, b, &backup.Passphrase{}, r.HTTPOption); (added != nil) != (i == 0) || (opened != nil) != (i == 0) {
			t.Errorf("step %d: %v, %v", i, added, opened)
		}
	}
}
