package admin

import (
	"fmt"
	"strings"
	"testing"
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

func TestWarnOfShortPassphrase(t *testing.T) {
	utf16 := "\xff\xfe" + strings.Repeat("a\x00", 8)
	for passphrase, warns := range map[string]bool{"a": true, "elevenchars": true, "ääääääää": true, utf16: true, "twelve chars": false} {
		warned := false
		if WarnOfShortPassphrase(func(string, ...any) { warned = true }, passphrase); warned != warns {
			t.Errorf("%q: warned: %v", passphrase, warned)
		}
	}
}
