package api_test

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestVMFromImageWithNetworkAndKeys(t *testing.T) {
	type body = map[string]any
	const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILkpcPVq0mVxu3gTGRSNVT2m2EGO9dJSdtr/vYrSKt6J anna"
	c := up(t, false)
	if err := c.admin.Do(t.Context(), &pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", LogicalQuotaBytes: 1 << 30}}}); err != nil {
		t.Fatal(err)
	}
	boss, operator, bob := c.browser(t, c.token(t, "boss", "admin")), c.browser(t, c.token(t, "ann", "operator")), c.browser(t, c.token(t, "acme/bob", "tenant"))
	site := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.ServeContent(w, r, "debian.raw", time.Time{}, bytes.NewReader(bytes.Repeat([]byte("disk"), 1<<18)))
	}))
	defer site.Close()
	boss.want(200, "POST", "/volumes", volumeops.CreateVolume{Name: "data", SizeBytes: 64 << 20}, nil) // waits for the host
	operator.want(403, "POST", "/images", body{"name": "debian", "url": site.URL}, nil)
	boss.want(400, "POST", "/images", body{"name": "debian", "url": t.TempDir()}, nil)
	boss.want(400, "POST", "/images", body{"name": "debian", "url": site.URL + "?token=secret"}, nil)
	boss.want(200, "POST", "/images", body{"name": "debian", "url": site.URL + "/debian.raw"}, nil)

	lan := body{"bridge": "br0", "subnets": []string{"10.0.5.0/24"}, "gateways": []string{"10.0.5.1"}, "mtu": 1400}
	operator.want(403, "POST", "/networks/lan", lan, nil)
	boss.want(200, "POST", "/networks/lan", lan, nil)
	var networks []vmops.VMNetwork
	if operator.want(200, "GET", "/networks", nil, &networks); len(networks) != 1 || networks[0].MTU != 1400 {
		t.Errorf("networks: %+v", networks)
	}

	operator.want(400, "POST", "/vms", body{"name": "web", "disks": []string{"data"}, "sshKeys": []string{key}}, nil)
	operator.want(400, "POST", "/vms", body{"name": "web", "image": "debian", "sshKeys": []string{"no key"}}, nil)
	var vm vmops.VM
	operator.want(200, "POST", "/vms", body{"name": "web", "image": "debian", "sizeBytes": 8 << 20, "disks": []string{"data"}, "firmware": "uefi",
		"cpuModel": "host", "queues": 2,
		"nics": []string{"network=lan"}, "sshKeys": []string{key}, "userData": "#cloud-config\npassword: secret\n"}, &vm)
	if fmt.Sprint(vm.Disks, vm.NICs[0].Addrs, vm.NICs[0].MTU, vm.StaleSeed) != "[web data web-uefi web-seed] [10.0.5.2/24] 1400 false" ||
		vm.Hardware.CPUModel != "host" || vm.Hardware.Queues != 2 {
		t.Errorf("created %+v", vm)
	}
	operator.want(200, "POST", "/vms/web/nics", body{"nic": "bridge=br0,vlan=7,ip=10.0.7.2/24"}, nil)
	operator.want(200, "POST", "/vms/web/nics/nic1", body{"addresses": []string{"10.0.7.3/24"}, "allow": []string{"tcp:22@10.0.0.0/8"}}, nil)
	operator.want(400, "POST", "/vms/web/nics/nic1", body{}, nil)
	operator.want(200, "DELETE", "/vms/web/nics/nic0", nil, nil)
	operator.want(200, "POST", "/vms/web/cloud-init", body{"userData": "#cloud-config\nhostname: other\n"}, nil)
	bob.want(404, "POST", "/vms/web/cloud-init", body{"sshKeys": []string{}}, nil)
	var on volumeops.Attached
	boss.want(200, "POST", "/volumes/web-seed/attach", struct{}{}, &on)
	dev, err := nbdclient.Dial(t.Context(), on.URI, nil)
	if err != nil {
		t.Fatal(err)
	}
	seed := make([]byte, dev.Size())
	if _, err := dev.ReadAt(seed, 0); errors.Join(err, dev.Close()) != nil {
		t.Fatal("cannot read the seed:", err)
	}
	boss.want(200, "POST", "/volumes/web-seed/detach", body{"force": true}, nil)
	for text, want := range map[string]bool{key: true, "hostname: other": true, "10.0.7.3/24": true, "10.0.5.2": false, "secret": false} {
		if strings.Contains(string(seed), text) != want {
			t.Errorf("the seed has %q: %v", text, !want)
		}
	}
	var tasks []api.Task
	if boss.want(200, "GET", "/tasks", nil, &tasks); strings.Contains(fmt.Sprint(tasks), "=secret") || strings.Contains(fmt.Sprint(tasks), "password") {
		t.Errorf("the tasks show a secret: %v", tasks)
	}

	var images []volumeops.Golden
	if operator.want(200, "GET", "/images", nil, &images); len(images) != 1 || fmt.Sprint(images[0].Clones) != "[web]" {
		t.Errorf("images: %+v", images)
	}
	boss.want(409, "DELETE", "/images/debian", nil, nil)
	boss.want(200, "POST", "/images", body{"name": "unused", "url": site.URL + "/debian.raw"}, nil)
	boss.want(200, "DELETE", "/images/unused", nil, nil)
	boss.want(200, "DELETE", "/networks/lan", nil, nil)
}
