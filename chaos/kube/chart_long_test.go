package kube

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/cairnstore/cairn/chaos/rig/release"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// This file tests the chart without nodes: what it renders, and what an API server accepts.

const chartSource = "../../cmd/packaging/kubernetes/cairn-csi"

var releasedChart = release.Latest.Commit + ":cmd/packaging/kubernetes/cairn-csi"

// chartCases has arguments of Helm, and what the manifests then contain and lack.
var chartCases = []struct {
	name, args string
	has, lacks []string
}{
	{"without CRDs", "--set groupSnapshots=true",
		[]string{"kind: StorageClass", "name: cairn-csi-device", "WaitForFirstConsumer", `image: "cairn:test"`, "livenessProbe", "--delete-lost-pods"},
		[]string{"SnapshotClass", "csi-snapshotter", "latest"}},
	{"snapshots", "-a snapshot.storage.k8s.io/v1 -a groupsnapshot.storage.k8s.io/v1",
		[]string{"kind: VolumeSnapshotClass", "csi-snapshotter"}, []string{"GroupSnapshot", "groupsnapshot"}},
	{"snapshots off", "-a snapshot.storage.k8s.io/v1 --set snapshots=false", nil, []string{"SnapshotClass", "csi-snapshotter"}},
	{"group snapshots", "-a snapshot.storage.k8s.io/v1 -a groupsnapshot.storage.k8s.io/v1 --set groupSnapshots=true,snapshotClass.default=true",
		[]string{"kind: VolumeGroupSnapshotClass", "CSIVolumeGroupSnapshot=true", "volumegroupsnapshotcontents/status", "is-default-class"}, nil},
	{"group snapshots without their CRDs", "-a snapshot.storage.k8s.io/v1 --set groupSnapshots=true",
		[]string{"kind: VolumeSnapshotClass"}, []string{"GroupSnapshot"}},
	{"changed blocks", "-a snapshot.storage.k8s.io/v1 --set changedBlocks=true",
		[]string{"kind: SnapshotMetadataService", "--port=50051", "tokenreviews"}, nil},
	{"image as a string", "--set image=registry.example/cairn", []string{`image: "registry.example/cairn"`}, []string{"cairn:test", "imagePullPolicy"}},
	{"private registry", "--set image.repository=registry.example/cairn,image.pullPolicy=Always,imagePullSecrets[0].name=pull",
		[]string{`"registry.example/cairn:test"`, "imagePullPolicy: Always", `imagePullSecrets: [{"name":"pull"}]`}, []string{"IfNotPresent"}},
	{"directories", "--set kubeletDir=/data/kubelet/,service=/run/elsewhere",
		[]string{"=/data/kubelet/plugins/csi.cairnstore.github.io/csi.sock", "--service=/run/elsewhere"}, []string{"/var/lib/kubelet", "/run/cairn"}},
	{"the nodes' own service", "--set device.enabled=false", []string{"name: cairn-csi-node"}, []string{"cairn-csi-device", "cairn-node-login"}},
	{"no right to delete pods", "--set controller.deleteLostPods=false", nil, []string{"--delete-lost-pods", "verbs: [list, delete]"}},
	{"no probes", "--set probes.enabled=false", nil, []string{"Probe:", "livenessprobe", "--health"}},
	{"scheduling", "--set controller.replicas=3,controller.tolerations[0].key=a,nodeSelector.b=c,controllerNodeSelector.d=e,device.priorityClassName=f",
		[]string{"replicas: 3", `tolerations: [{"key":"a"}]`, `nodeSelector: {"b":"c"}`, `nodeSelector: {"d":"e"}`, `priorityClassName: "f"`}, nil},
	{"containers", "--set node.resources.limits.memory=1Gi,sidecarResources.limits.cpu=7m,sidecarLogLevel=5,sidecarArgs.resizer={--workers=3}",
		[]string{`"limits":{"memory":"1Gi"}`, `"limits":{"cpu":"7m"}`, "--v=5", "--workers=3"}, nil},
	{"class", `--set storageClass.default=true,storageClass.reclaimPolicy=Retain --set-json storageClass.parameters={"bandwidth":100000000,"thick":true}`,
		[]string{"is-default-class", "reclaimPolicy: Retain", `bandwidth: "100000000"`, `thick: "true"`}, nil},
	{"values that the last release ignored", "--set enabled=true,mine.a=b,storageClass.mine=c,sidecars.mine=d", []string{"kind: StorageClass"}, []string{"mine"}},
	{"no class", "-a snapshot.storage.k8s.io/v1 --set storageClass.create=false,snapshotClass.create=false",
		[]string{"csi-snapshotter"}, []string{"kind: StorageClass", "kind: VolumeSnapshotClass"}},
}

// withChart returns a rig in which nothing runs, and the chart with the version "test" in it.
func withChart(t *testing.T) (r rig, chart string) {
	testenv.Long(t)
	testenv.Programs(t, filepath.Join(os.Getenv(programsEnv), "bin", "helm"))
	r = rig{t: t, dir: t.TempDir()}
	r.run("cp", "-rL", chartSource, r.path("chart"))
	r.write("chart/Chart.yaml", r.run("cat", chartSource+"/Chart.yaml")+"\nappVersion: test\n")
	return r, r.path("chart")
}

func (r rig) render(chart, args string) (string, error) {
	return r.try("", append([]string{r.program("helm"), "template", "-n", "kube-system", "cairn-csi", chart}, strings.Fields(args)...)...)
}

func TestLongChartValues(t *testing.T) {
	r, chart := withChart(t)
	r.run(r.program("helm"), "lint", "--strict", chart)
	for _, c := range chartCases {
		out, err := r.render(chart, c.args)
		r.check(err)
		for _, text := range slices.Concat(c.has, c.lacks) {
			if want := slices.Contains(c.has, text); strings.Contains(out, text) != want {
				t.Errorf("%s: the manifests contain %q: %v, want %v", c.name, text, !want, want)
			}
		}
	}
	for args, want := range map[string]string{
		"--set device.enable=true":                        "enable",
		"--set kubeletDir=data":                           "kubeletDir",
		"--set storageClass.fsType=btrfs":                 "fsType",
		"--set device.enabled=maybe":                      "enabled",
		"--set controller.replicas=two":                   "replicas",
		"--set groupSnapshots=true " + betaGroupSnapshots: "too old",
	} {
		if _, err := r.render(chart, args); err == nil || !strings.Contains(afterCommand(err), want) {
			t.Errorf("%s: %v, want an error about %q", args, err, want)
		}
	}
	if _, err := r.render(chartSource, ""); err == nil || !strings.Contains(err.Error(), "set image.tag") {
		t.Errorf("a chart without a version: %v", err)
	}
}

func TestLongChartWarnsOfUnknownValues(t *testing.T) {
	r, chart := withChart(t)
	for values, want := range map[string]string{"enabled=true": "", "kubeletdir=/data,a.b=c": "a, kubeletdir"} {
		out := r.run(r.program("helm"), "install", "--dry-run=client", "cairn-csi", chart, "--set", values)
		if _, got, _ := strings.Cut(out, "check their spelling: "); got != want {
			t.Errorf("%s: the notes warn of %q, want %q", values, got, want)
		}
	}
}

// With --reuse-values, Helm renders the chart with the installed one's defaults instead of its own.
func TestLongChartWithReusedValues(t *testing.T) {
	r, chart := withChart(t)
	const args = "-a snapshot.storage.k8s.io/v1 --set image=mine,snapshots=false,device.healthPort=7,probes.enabled=false,sidecars.resizer=mirror"
	want, err := r.render(chart, args)
	r.check(err)
	r.write("chart/values.yaml", r.run("git", "show", releasedChart+"/values.yaml"))
	if got, err := r.render(chart, args); got != want {
		t.Errorf("%v:\n%s\nwant:\n%s", err, got, want)
	}
}

// The controller's second replica waits for another node only if there is one for it.
func TestLongChartWithOneWorker(t *testing.T) {
	r, chart := withChart(t)
	helpers := r.run("cat", chart+"/templates/_helpers.tpl")
	r.write("chart/templates/_helpers.tpl", strings.Replace(helpers, `(lookup "v1" "Node" "" "").items`, ".Values.nodes", 1))
	const worker = `{"metadata":{"labels":{"a":"b"}},"spec":{}}`
	tainted := func(key string) string {
		return worker + `,{"metadata":{},"spec":{"taints":[{"key":"` + key + `"}]}}`
	}
	for _, c := range []struct {
		nodes, args string
		waits       bool
	}{
		{"", "", false},
		{tainted("node-role.kubernetes.io/control-plane"), "", false},
		{tainted("node.kubernetes.io/unreachable"), "", true},
		{tainted("node.kubernetes.io/unreachable"), "--set controllerNodeSelector.a=b", false},
		{worker + "," + worker, "--set controllerNodeSelector.a=b", true},
	} {
		out, err := r.render(chart, c.args+" --set-json nodes=["+c.nodes+"]")
		r.check(err)
		if strings.Contains(out, "nodeTaintsPolicy: Honor") == c.waits {
			t.Errorf("%+v: the manifests have the other policy", c)
		}
	}
}

const betaGroupSnapshots = "-a snapshot.storage.k8s.io/v1 -a groupsnapshot.storage.k8s.io/v1beta1"

// afterCommand returns what a failed command printed, without its arguments.
func afterCommand(err error) string {
	_, out, _ := strings.Cut(err.Error(), "exit status")
	return out
}

// Each pod gets its own credential and no other.
func TestLongChartCredentials(t *testing.T) {
	r, chart := withChart(t)
	out, err := r.render(chart, "")
	r.check(err)
	got := map[string]string{}
	for document := range strings.SplitSeq(out, "\n---\n") {
		var object struct {
			Metadata struct{ Name string }
			Spec     struct {
				Template struct {
					Spec struct {
						Volumes []struct{ Secret map[string]string }
					}
				}
			}
		}
		r.check(yaml.Unmarshal([]byte(document), &object))
		for _, v := range object.Spec.Template.Spec.Volumes {
			got[object.Metadata.Name] += v.Secret["secretName"]
		}
	}
	for name, want := range map[string]string{"cairn-csi-controller": "cairn-login", "cairn-csi-device": "cairn-node-login", "cairn-csi-node": ""} {
		if secret, ok := got[name]; !ok || secret != want {
			t.Errorf("%s exists: %v, has the Secret %q, want %q", name, ok, secret, want)
		}
	}
}

// A new cluster accepts the chart, and an installation of each release can be upgraded.
func TestLongChartInstallAndUpgrade(t *testing.T) {
	r, chart := withChart(t)
	testenv.Root(t)
	if os.Getenv(keptEnv) != "" {
		t.Skip("the cluster that was kept has this test's addresses")
	}
	r.run("ip", "addr", "add", gateway+"/32", "dev", "lo")
	t.Cleanup(func() {
		r.killAll()
		r.run("ip", "addr", "del", gateway+"/32", "dev", "lo")
		r.run("ip", "addr", "del", apiService+"/32", "dev", "lo")
	})
	r.startControlPlane()
	helm := func(args ...string) []string {
		return append([]string{r.program("helm"), "-n", "kube-system"}, args...)
	}
	expect := func(when, kinds, want string) {
		t.Helper()
		if got := r.kubectl("-n", "kube-system", "get", kinds, "-o", "jsonpath={.items[*].metadata.name}"); got != want {
			t.Errorf("%s, the objects of %s are %q, want %q", when, kinds, got, want)
		}
	}

	if notes := r.run(helm("install", "cairn-csi", chart)...); !strings.Contains(notes, "Snapshots are off") {
		t.Errorf("the notes do not say that snapshots are off:\n%s", notes)
	}
	r.kubectl("create", "-f", filepath.Join(os.Getenv(imagesEnv), "crds"))
	r.kubectl("wait", "crd", "--all", "--for=condition=Established", "--timeout=5m")
	r.run(helm("upgrade", "cairn-csi", chart, "--set", "groupSnapshots=true")...)
	expect("with the CRDs", "ds,volumesnapshotclass,volumegroupsnapshotclass", "cairn-csi-device cairn-csi-node cairn cairn")
	r.run(helm("uninstall", "cairn-csi")...)
	for _, c := range chartCases {
		if c.name == "changed blocks" {
			continue // the cluster lacks that CRD
		}
		out, err := r.render(chart, c.args)
		r.check(err)
		_, err = r.try(out, r.program("kubectl"), "create", "--dry-run=server", "--validate=strict", "-f", "-")
		if err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
	}

	r.run("git", "-C", "../..", "archive", "--prefix=released/", "-o", r.path("released.tgz"), releasedChart)
	for _, apply := range []string{"--server-side=false", "--server-side=true"} { // as Helm 3 and Helm 4 do
		r.run(helm("install", "cairn-csi", r.path("released.tgz"), apply, "--set", "image=registry.example/cairn,storageClass.parameters.replicas=2")...)
		for _, step := range [][]string{
			{"upgrade", "cairn-csi", chart, "--reuse-values"},
			{"upgrade", "cairn-csi", chart, "--reset-then-reuse-values", "--set", "image=registry.example/cairn:2"},
			{"rollback", "cairn-csi", "1"},
		} {
			r.run(helm(step...)...)
			expect("after the "+step[0], "ds,sc,volumesnapshotclass", "cairn-csi-device cairn-csi-node cairn cairn")
		}
		r.run(helm("uninstall", "cairn-csi")...)
	}
}
