package testenv

import (
	"os"
	"os/exec"
	"regexp"
	"testing"
)

func TestParentHasTheResultOfTheChild(t *testing.T) {
	const variable = "CAIRN_TEST_RESULT"
	if !InOwnMounts(t) {
		return
	}
	switch os.Getenv(variable) {
	case "PASS":
		return
	case "SKIP":
		Missing(t, "a kernel")
	case "FAIL":
		t.FailNow()
	}
	for _, result := range []string{"PASS", "SKIP", "FAIL"} {
		parent := exec.Command("/proc/self/exe", "-test.v", "-test.run="+t.Name())
		parent.Env = []string{variable + "=" + result}
		if out, err := parent.CombinedOutput(); !regexp.MustCompile("(?m)^--- " + result).Match(out) {
			t.Errorf("want %s: %v\n%s", result, err, out)
		}
	}
}
