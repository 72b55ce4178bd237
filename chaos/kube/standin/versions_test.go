package main

import (
	"os"
	"regexp"
	"testing"
)

// matches returns the pairs that a pattern with two groups finds in a file.
func matches(t *testing.T, file, pattern string) map[string]string {
	text, err := os.ReadFile(file)
	must(t, err)
	pairs := map[string]string{}
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1) {
		pairs[m[1]] = m[2]
	}
	return pairs
}

func TestChartNamesTheTestedVersions(t *testing.T) {
	tested := map[string]string{}
	for name, version := range matches(t, "../sidecars/go.mod", `kubernetes-csi/external-(\w+)/v\d+ (v\S+)`) {
		tested["csi-"+name] = version
	}
	for name, p := range programs {
		tested[name] = p.follows
	}
	tags := matches(t, "../../../cmd/packaging/kubernetes/cairn-csi/values.yaml", `registry.k8s.io/sig-storage/([\w-]+):(v[\d.]+)`)
	delete(tags, "csi-snapshot-metadata") // off by default, and not run by the tests
	for name, version := range tested {
		if tags[name] != version {
			t.Errorf("the tests run %s %s, but the chart names %q; change both together", name, version, tags[name])
		}
	}
	for name := range tags {
		if tested[name] == "" {
			t.Errorf("the chart names %s, which the tests do not run; add it to ../sidecars/go.mod", name)
		}
	}
}
