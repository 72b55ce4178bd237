package packaging_test

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

// smallInventory overrides the sizes and files of the sample's inventory.
const smallInventory = `cairn_image_file: /root/disk.raw
cairn_store_size: 2G
cairn_volumes: [{name: db, size: 64M, tier: gold}, {name: scratch, size: 32M, tier: none}]
cairn_vms: [{name: web, size: 16M, cpus: 1, memory: 64M}]
`

const playbook = "cd ansible; LC_ALL=C.UTF-8 ANSIBLE_PIPELINING=1 ansible-playbook -i inventory.yml -e @small.yml site.yml"

// preparePlaybook boots three machines without cairn. The first is ready to run the playbook.
func preparePlaybook(t *testing.T) *network {
	n := newNetwork(t)
	for i := 1; i <= 3; i++ {
		n.machine(fmt.Sprintf("machine-%d", i), fmt.Sprintf("10.0.0.%d", i))
	}
	first := n.machines[0]
	first.write("/root/.ssh/config", "StrictHostKeyChecking accept-new\n")
	key := first.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cat .ssh/id_ed25519.pub")
	for _, m := range n.machines {
		m.write("/root/.ssh/authorized_keys", key)
	}
	must(t, os.CopyFS(first.path("/root/ansible"), os.DirFS("../../docs/samples/ansible")))
	first.write("/root/ansible/small.yml", smallInventory)
	first.run("ln new/*.deb ansible/cairn.deb; head -c 4M /dev/urandom >disk.raw")
	return n
}

// The sample playbook, run over SSH, installs a cluster from the package. Later runs change only what has drifted.
func TestLongAnsiblePlaybook(t *testing.T) {
	first := preparePlaybook(t).machines[0]
	play := func(want string) {
		t.Helper()
		out := first.run(playbook)
		recap := strings.Join(regexp.MustCompile(`changed=\d+`).FindAllString(out, -1), " ")
		if t.Log(recap); !regexp.MustCompile(want).MatchString(recap) {
			t.Fatalf("the changes do not match %s:\n%s", want, out)
		}
	}
	play(`^(changed=[1-9]\d* ?){3}$`)
	first.run("cairn vm ls | grep 'web *running'; cairn volume show db | grep 'replicas *3,'; cairn protect show hourly | grep -w db; test ! -e cairn-cluster")
	const identity = "sha256sum /etc/cairn/*; systemctl show --property MainPID cairn-meta cairn-host; cairn vm show web -o json | grep '\"pid\"'"
	before := first.run(identity)
	play("^changed=0 changed=0 changed=0$")
	if after := first.run(identity); after != before {
		t.Errorf("the second run has changed\n%s\nto\n%s", before, after)
	}

	first.run("cairn volume set db --tag tier=none; cairn vm stop web --force; rm -r /var/cache/cairn")
	play("^changed=3 changed=0 changed=0$")
	first.run("cairn volume resize db --size 128M")
	if out, err := first.try(playbook); err == nil || !strings.Contains(out, "size is 128 MiB, not 64 MiB") {
		t.Errorf("a volume of another size was accepted: %v\n%s", err, out)
	}
}
