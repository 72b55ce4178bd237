package clusterops

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestNotifySettings(t *testing.T) {
	const mail = `"smtp":"m:587","from":"a@b","to":["c@d"]`
	for fields, want := range map[string]string{
		``:                                 "either for mail",
		mail + `,"url":"https://h"`:        "either for mail",
		`"smtp":"m:587"`:                   "needs a server, a sender",
		mail:                               "m:587 starttls <nil>",
		mail + `,"smtp":"m:465"`:           "m:465 tls <nil>",
		mail + `,"smtp":"m"`:               "HOST:PORT",
		mail + `,"severity":"info"`:        "not a valid severity",
		mail + `,"ca":"x"`:                 "no certificate",
		mail + `,"user":"u"`:               "needs a user and a password",
		mail + `,"to":["c@d\r\nBcc: e@f"]`: "not a valid mail address",
		mail + `,"user":"u","password":"s3cret","tls":"none"`: "never sent unencrypted",
		`"url":"https://u:s3cret@h/s3cret?s3cret "`:           "https://h  <nil>",
		`"url":"h/s3cret"`:                         "valid URL",
		`"token":"s3cret"`:                         "valid URL",
		`"url":"http://h","token":"s3cret"`:        "never sent unencrypted",
		`"url":"https://h","token":"s3cret\nX: y"`: "one line",
	} {
		var r NotifySettings
		if err := json.Unmarshal([]byte("{"+fields+"}"), &r); err != nil {
			t.Fatal(err)
		}
		target := &pb.NotifyTarget{}
		_, err := r.applyTo(target)
		if got := fmt.Sprintln(target.Server, target.Tls, err, target); !strings.Contains(got, want) || strings.Contains(got, "s3cret") {
			t.Errorf("%s: got %s, want %s", fields, got, want)
		}
	}
}

func TestTLSFollowsThePort(t *testing.T) {
	for _, c := range []struct{ server, tls, newServer, given, want string }{
		{"m:465", "tls", "m:587", "", "starttls"},
		{"m:587", "starttls", "m:465", "", "tls"},
		{"m:25", "none", "m:465", "", "tls"},
		{"m:465", "none", "m:25", "", "none"},
		{"m:465", "tls", "m:2465", "tls", "tls"},
		{"m:2465", "tls", "n:2466", "", "tls"},
		{"m:465", "starttls", "n:465", "", "starttls"},
	} {
		target := &pb.NotifyTarget{Kind: "mail", Server: c.server, Tls: c.tls, From: "a@b", To: []string{"c@d"}}
		if _, err := (NotifySettings{SMTP: c.newServer, TLS: c.given}).applyTo(target); err != nil || target.Tls != c.want {
			t.Errorf("%+v: %s, %v", c, target.Tls, err)
		}
	}
}
