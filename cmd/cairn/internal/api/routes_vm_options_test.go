package api_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestOptionsOfVMsAndBackups(t *testing.T) {
	c := up(t, false)
	a := c.administrator(t)
	a.post("/volumes", fields{"name": "disk", "sizeBytes": 4 << 20})
	a.post("/vms", fields{"name": "m", "disks": []string{"disk"}, "cpus": 0, "queues": 0, "kernel": "/no/such/kernel", "nics": []string{"bridge=br0"},
		"group": "web", "apart": "db", "domain": "rack", "labels": fields{"ssd": "yes"}, "class": "batch"})
	a.post("/vms/m", fields{"append": "quiet", "labels": fields{"gpu": "no"}})
	a.post("/vms/m/nics/nic0", fields{"model": "e1000e"})
	vm, err := vmops.VMs(c.admin).Get(t.Context(), "m")
	if err != nil {
		t.Fatal(err)
	}
	if n := vm.Needs; vm.Cpus != 1 || vm.Append != "quiet" || vm.Nics[0].Model != "e1000e" || n.Group != "web" || n.Apart != "db" || n.Domain != "rack" || len(n.Labels) != 2 || !n.Batch {
		t.Errorf("the VM is %v", vm)
	}
	if tasks := jsonText(t, read[[]api.Task](a, "/tasks")); strings.Contains(tasks, "does not exist") {
		t.Errorf("the node has looked for the kernel among its own files: %s", tasks)
	}
	a.refused(http.StatusBadRequest, "POST", "/vms/m/stop", fields{"timeout": "2h"}, "between 1ms and 1h")
	a.want(http.StatusOK, "DELETE", "/vms/m?now=true", nil, nil)
	if kept := read[[]vmops.DeletedVM](a, "/deleted-vms"); len(kept) > 0 {
		t.Errorf("still there: %+v", kept)
	}

	a.post("/repositories", fields{"name": "nas", "url": t.TempDir(), "hosts": []string{"all"}, "unencrypted": true})
	a.refused(http.StatusBadRequest, "POST", "/repositories/nas/backups", fields{"volumes": []string{"disk"}, "bytesPerSecond": 4096}, "at least 1M")
	a.refused(http.StatusBadRequest, "POST", "/repositories/nas/restore", fields{"backup": "disk", "name": "copy", "bare": true}, "unknown field")
	a.post("/repositories/nas/backups", fields{"volumes": []string{"disk"}, "bytesPerSecond": 50_000_000})
	a.post("/repositories/nas/restore", fields{"backup": "disk", "name": "copy", "bytesPerSecond": 50_000_000})
	rep, err := c.admin.Meta.Query(t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Tasks{Tasks: &pb.TaskQuery{}}})
	limited := map[string]bool{}
	for _, task := range rep.GetTasks() {
		limited[task.Kind] = strings.Contains(string(task.Arguments), `"bytesPerSecond":50000000`)
	}
	if !limited["backup"] || !limited["restore"] {
		t.Errorf("tasks with the limit: %v, %v", limited, err)
	}

	for _, x := range []struct {
		path string
		body fields
		want string
	}{
		{"/vms", fields{"name": "w", "image": "i", "display": true, "userData": "secret"}, "vm create w --image i --display vnc --user-data user-data.yaml"},
		{"/vms/w", fields{"sshKeys": []string{"secret"}, "cdroms": []string{}}, "vm set w --cdrom '' --ssh-key keys.pub"},
		{"/repositories/nas", fields{"accessKey": "secret", "secretKey": "secret", "lockSeconds": 0}, "repo set nas --credentials"},
		{"/repositories", fields{"name": "r", "url": "/r", "passphrase": "secret"}, "repo add r /r"},
		{"/policies/p", fields{"tags": fields{"a": "1", "b": "2"}, "keep": fields{}}, "protect set p --tag a=1 --tag b=2 --keep ''"},
	} {
		var line api.Line
		if a.want(http.StatusOK, "POST", x.path+"?only=command", x.body, &line); line.Command != "cairn "+x.want {
			t.Errorf("%s is `%s`, want `cairn %s`", x.path, line.Command, x.want)
		}
	}
}
