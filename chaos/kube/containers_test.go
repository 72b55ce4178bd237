package kube

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// This file finds the chart's containers, signals them, and reads logs from outside the nodes.

type container struct {
	node    node
	pod, id string
}

// containers returns the containers with a name in the pods of one of the chart's workloads.
func (r rig) containers(app, name string) (list []container) {
	r.t.Helper()
	out := r.kubectl("-n", "kube-system", "get", "pod", "-l", "app="+app, "-o", `jsonpath={range .items[*]}{.spec.nodeName} {.metadata.name} `+
		`{.status.containerStatuses[?(@.name=="`+name+`")].containerID}{"\n"}{end}`)
	for line := range strings.Lines(out) {
		f := strings.Fields(line)
		if len(f) != 3 {
			r.t.Fatalf("a pod has no container %s: %s", name, line)
		}
		n := nodes[slices.IndexFunc(nodes, func(n node) bool { return n.name == f[0] })]
		list = append(list, container{n, f[1], strings.TrimPrefix(f[2], "containerd://")})
	}
	return list
}

func (r rig) containerOn(n node, app, name string) container {
	r.t.Helper()
	list := slices.DeleteFunc(r.containers(app, name), func(c container) bool { return c.node != n })
	if len(list) != 1 {
		r.t.Fatalf("%s has these containers %s of %s: %v", n.name, name, app, list)
	}
	return list[0]
}

// signalContainer sends a signal to a container's first process.
func (r rig) signalContainer(c container, signal string) {
	r.t.Helper()
	r.on(c.node, c.killCommand(signal))
}

func (c container) killCommand(signal string) string {
	return fmt.Sprintf("kill -%s $(cat /run/containerd/io.containerd.runtime.v2.task/k8s.io/%s/init.pid)", signal, c.id)
}

// logWatch reads what is appended to some log files.
type logWatch struct {
	rig
	pattern string
	from    map[string]int
}

// watchLogs starts at the present ends of the nodes' logs that match a pattern.
func (r rig) watchLogs(pattern string) logWatch {
	w := logWatch{r, r.path("log", pattern), map[string]int{}}
	for file, text := range w.read() {
		w.from[file] = len(text)
	}
	return w
}

func (w logWatch) read() map[string][]byte {
	files, err := filepath.Glob(w.pattern)
	w.check(err)
	texts := map[string][]byte{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if !errors.Is(err, os.ErrNotExist) { // kubelet removes old logs
			w.check(err)
		}
		if len(text) < w.from[file] { // and rotates large ones
			w.from[file] = 0
		}
		texts[file] = text[w.from[file]:]
	}
	return texts
}

// await waits until a log has gained the text, and returns its path.
func (w logWatch) await(text string) (file string) {
	w.t.Helper()
	w.rig.await(fmt.Sprintf("%s has %q", w.pattern, text), func() error {
		for name, gained := range w.read() {
			if file = name; bytes.Contains(gained, []byte(text)) {
				return nil
			}
		}
		return errors.New("not yet")
	})
	return file
}
