package kube

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// This file runs the cairn cluster: three machines beside the control plane, and a host on a node.

var cairnAddresses = []string{"10.77.0.2", "10.77.0.3", "10.77.0.4"}

// startCairn configures all four machines, and starts the three that are not nodes.
func (r rig) startCairn() {
	bin := testenv.Binary(r.t)
	r.run(bin, "config", "new", "--machines", strings.Join(cairnAddresses, ",")+","+hostNode.address, "--to", r.path("config"))
	for _, address := range append([]string{hostNode.address}, cairnAddresses...) {
		file := filepath.Join("config", address, "host.toml")
		text, err := os.ReadFile(r.path(file))
		r.check(err)
		r.write(file, strings.ReplaceAll(string(text), `"500G"`, `"`+storeSize+`"`))
	}
	r.run("sh", "-c", `install -D -m 600 -t "$1" "$0"/*`, r.path("config", hostNode.address), r.path(hostNode.name, "etc/cairn"))
	for i, address := range cairnAddresses {
		m, err := machines.NewMachine(r.path(fmt.Sprintf("machine-%d", i+1)), machines.Hardware{})
		r.check(err)
		r.check(m.Install(r.path("config", address)))
		r.run("ip", "addr", "add", address+"/24", "dev", bridge)
		for _, kind := range []string{"meta", "host"} {
			d := &cluster.Daemon{Name: fmt.Sprintf("%s-%d", kind, i+1), Kind: kind, Program: bin, Config: m.ConfigFile(kind)}
			d.Env, d.Log = r.environment(), r.path("log", d.Name+".log")
			r.check(d.Start())
			r.recordPid(d.Name, d.Process().Pid())
		}
	}
}

const storeSize = "2G"

// awaitCairn waits until all hosts are up.
func (r rig) awaitCairn() {
	r.t.Helper()
	r.await("all cairn hosts are up", func() error {
		var hosts []cluster.Host
		if err := r.tryQuery(&hosts, "host", "ls"); err != nil {
			return err
		}
		if len(hosts) != len(cairnAddresses)+1 || slices.ContainsFunc(hosts, func(h cluster.Host) bool { return !h.Up }) {
			return fmt.Errorf("the hosts are %+v", hosts)
		}
		return nil
	})
}

// cairnLine returns the command line of an administrator on the first machine.
func (r rig) cairnLine(args ...string) []string {
	return append([]string{testenv.Binary(r.t), "--meta", strings.Join(cairnAddresses, ":7100,") + ":7100"}, args...)
}

func (r rig) cairn(args ...string) string {
	r.t.Helper()
	return r.run(r.cairnLine(args...)...)
}

// tryQuery runs a cairn command and decodes its JSON output.
func (r rig) tryQuery(into any, args ...string) error {
	out, err := r.try("", append(r.cairnLine(args...), "-o", "json")...)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(out), into)
}

func (r rig) query(into any, args ...string) {
	r.t.Helper()
	r.check(r.tryQuery(into, args...))
}

// volume is the output of `cairn volume show`.
type volume struct {
	cluster.Volume
	ID     uint64            `json:"id"`
	Health string            `json:"health"`
	Tags   map[string]string `json:"tags"`
	QoS    struct {
		IOPS uint64 `json:"iopsMax"`
	} `json:"qos"`
}

func (v volume) ref() string { return fmt.Sprintf("id:%d", v.ID) }

// volumeOf returns the volume of a bound claim.
func (r rig) volumeOf(claim string) (v volume) {
	r.t.Helper()
	r.query(&v, "volume", "show", "id:"+r.field(r.persistentVolume(claim), "{.spec.csi.volumeHandle}"))
	return v
}

// awaitHealthy waits until all hosts are up, and all volumes have all their replicas.
func (r rig) awaitHealthy() {
	r.t.Helper()
	r.awaitCairn()
	r.await("all volumes are healthy", func() error {
		var volumes []volume
		err := r.tryQuery(&volumes, "volume", "ls")
		if i := slices.IndexFunc(volumes, func(v volume) bool { return v.Health != "healthy" }); i >= 0 {
			return fmt.Errorf("%s is %s", volumes[i].Name, volumes[i].Health)
		}
		return err
	})
}

// pauseMetadata stops all metadata nodes until resume is called, or the test ends.
func (r rig) pauseMetadata() (resume func()) {
	send := func(sig syscall.Signal) {
		for i := range cairnAddresses {
			r.check(r.signal(fmt.Sprintf("meta-%d", i+1), sig))
		}
	}
	resume = func() { send(syscall.SIGCONT) }
	r.t.Cleanup(resume)
	send(syscall.SIGSTOP)
	return resume
}
