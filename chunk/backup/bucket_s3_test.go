package backup

import (
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// clearAWS isolates the test from this machine's AWS configuration. files is the content of ~/.aws.
func clearAWS(t *testing.T, files map[string]string) {
	t.Helper()
	for _, v := range os.Environ() {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	home := t.TempDir()
	t.Setenv("HOME", home)
	if err := os.Mkdir(filepath.Join(home, ".aws"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(home, ".aws", name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// A configuration that works with the AWS CLI works here too.
func TestS3Config(t *testing.T) {
	files := map[string]string{
		"config": "[default]\r\nregion = eu-west-1\r\n\r\n[profile disks]\r\nregion = eu-north-1\r\nendpoint_url = https://all.example\r\nservices = mine\r\n" +
			"[services mine]\r\ns3 =\r\n  endpoint_url = https://s3.example:9000\r\n",
		"credentials": "\ufeff[disks]\naws_access_key_id = id-of-disks\naws_secret_access_key = secret\n[half]\naws_access_key_id = x\n",
	}
	keys := map[string]string{"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "s"}
	for _, c := range []struct {
		what             string
		env              map[string]string
		id, endpoint, in string
		refused          string
	}{
		{"keys alone", nil, "id", defaultEndpoint, "eu-west-1", ""},
		{"an endpoint and a region", map[string]string{"AWS_ENDPOINT_URL": "http://a:1/", "AWS_DEFAULT_REGION": "r1"}, "id", "http://a:1/", "r1", ""},
		{"what is said of S3 goes first", map[string]string{"AWS_ENDPOINT_URL": "http://a:1", "AWS_ENDPOINT_URL_S3": "http://b:2", "AWS_DEFAULT_REGION": "r1", "AWS_REGION": "r2"}, "id", "http://b:2", "r2", ""},
		{"a file with Windows' line ends was sourced", map[string]string{"AWS_ACCESS_KEY_ID": "id\r", "AWS_ENDPOINT_URL": "http://a:1\r"}, "id", "http://a:1", "eu-west-1", ""},
		{"a profile", map[string]string{"AWS_PROFILE": "disks", "AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}, "id-of-disks", "https://s3.example:9000", "eu-north-1", ""},
		{"no secret", map[string]string{"AWS_SECRET_ACCESS_KEY": ""}, "", "", "", "AWS_SECRET_ACCESS_KEY is not"},
		{"nothing", map[string]string{"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}, "", "", "", "set AWS_ACCESS_KEY_ID"},
		{"a profile that is not there", map[string]string{"AWS_PROFILE": "gone", "AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}, "", "", "", "profile gone has none"},
		{"half a profile", map[string]string{"AWS_PROFILE": "half", "AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}, "", "", "", "profile half has none"},
		{"a path", map[string]string{"AWS_ENDPOINT_URL": "https://a.example/disks"}, "", "", "", "use https://a.example, and give the bucket as s3://BUCKET"},
		{"no address", map[string]string{"AWS_ENDPOINT_URL_S3": "a.example"}, "", "", "", `AWS_ENDPOINT_URL_S3 "a.example" is not a valid S3 endpoint`},
	} {
		t.Run(c.what, func(t *testing.T) {
			clearAWS(t, files)
			for _, set := range []map[string]string{keys, c.env} {
				for k, v := range set {
					t.Setenv(k, v)
				}
			}
			got, err := readS3Config()
			if c.refused != "" {
				if err == nil || !strings.Contains(err.Error(), c.refused) {
					t.Errorf("refused with %v", err)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			v, err := got.keys.GetWithContext(nil)
			if err != nil || v.AccessKeyID != c.id || got.endpoint.String() != c.endpoint || got.region != c.in {
				t.Errorf("%s at %s in %q, %v", v.AccessKeyID, got.endpoint, got.region, err)
			}
		})
	}
}

// A bucket with object lock accepts only uploads that carry a checksum.
func TestS3PutHasChecksum(t *testing.T) {
	const text = "a piece"
	var sum string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			t.Error(err)
		}
		sum = r.Header.Get("Content-Md5")
		w.Header().Set("ETag", `"x"`)
	}))
	defer server.Close()
	clearAWS(t, nil)
	for k, v := range map[string]string{"AWS_ENDPOINT_URL": server.URL, "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "s", "AWS_REGION": "r"} {
		t.Setenv(k, v)
	}
	b, err := OpenS3("s3://disks/x")
	if err == nil {
		err = b.Put(t.Context(), "data/x", []byte(text))
	}
	if err != nil {
		t.Fatal(err)
	}
	if want := md5.Sum([]byte(text)); sum != base64.StdEncoding.EncodeToString(want[:]) {
		t.Errorf("Content-MD5 is %q", sum)
	}
}

// Consoles and file system gateways list a folder as an empty object whose key ends with a slash.
func TestS3FoldersAreNotFiles(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		list, item := "ListBucketResult", "Contents"
		if r.URL.Query().Has("versions") {
			list, item = "ListVersionsResult", "Version"
		}
		fmt.Fprintf(w, "<%s><%s><Key>x/</Key></%[2]s><%[2]s><Key>x/volumes/db/</Key></%[2]s><%[2]s><Key>x/volumes/db/1</Key></%[2]s></%[1]s>", list, item)
	}))
	defer server.Close()
	b, err := OpenS3With("s3://disks/x", S3Config{Endpoint: server.URL, Region: "r", AccessKey: "id", SecretKey: "s"})
	ok(t, err)
	var names []string
	ok(t, b.List(t.Context(), "", func(name string) error { names = append(names, name); return nil }))
	ok(t, b.Versions(t.Context(), "", func(vs []ObjectVersion) error { names = append(names, vs[0].Name); return nil }))
	if got := strings.Join(names, ","); got != "volumes/db/1,volumes/db/1" {
		t.Error(got)
	}
}
