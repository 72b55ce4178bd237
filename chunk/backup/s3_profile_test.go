package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// readAWSFile returns a function that parses content as an AWS file in dir.
func readAWSFile(t *testing.T, dir string, content []byte) func() (profile, error) {
	path := filepath.Join(dir, "config")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return func() (profile, error) {
		p := profile{"default", map[sectionName]settings{}}
		return p, p.addFile(path)
	}
}

func TestAWSFilesAreProportionalToTheirSize(t *testing.T) {
	for _, line := range []string{"[profile %x]\n", "k%x=`\n", "  k%x=v\n"} {
		testenv.Proportional(t, 4<<10, maxAWSFile, 200, func(size int) func() {
			content := []byte("[default]\ns3=\n")
			for i := 0; len(content) < size-20; i++ {
				content = fmt.Appendf(content, line, i)
			}
			read := readAWSFile(t, t.TempDir(), content)
			return func() {
				if _, err := read(); err != nil {
					t.Errorf("%q: %v", line, err)
				}
			}
		})
	}
	if _, err := readAWSFile(t, t.TempDir(), make([]byte, maxAWSFile+1))(); err == nil || !strings.Contains(err.Error(), "4 MiB") {
		t.Errorf("beyond the limit: %v", err)
	}
}

// No file makes the parser panic.
func FuzzAWSFile(f *testing.F) {
	f.Add([]byte("[default]\nservices = a\ncredential_process = `x 'y z'\n[services \"a\"]\ns3 =\n  endpoint_url = \"\"\"u\n"))
	dir := f.TempDir()
	f.Fuzz(func(t *testing.T, content []byte) {
		if p, err := readAWSFile(t, dir, content)(); err == nil {
			p.endpoint("s3")
			words(p.get("credential_process"))
		}
	})
}
