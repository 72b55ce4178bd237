package packaging_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// One cluster goes through the how-to pages under verified I/O, with the commands that they show.
// No request fails, none waits longer than maxPause unless all machines are off, and no file of cairn
// is edited by hand.
//
// The first machine starts with the last release, is upgraded, and grows while that upgrade is
// unfinished. Returning to the old release then also shows that no procedure wrote a new format.
func TestLongHowToPages(t *testing.T) {
	c := newCluster(t, 4)
	c.install("old")
	c.step("upgrade one machine", c.upgrade)
	c.growAndRepair()
	c.step("return to the old release", c.rollBack)
	c.step("upgrade", c.upgrade)
	c.step("roll back", c.rollBack)
	c.step("upgrade again", c.upgrade)
	c.step("finish the upgrade", c.finishUpgrade)
	c.guests.step("reboot everything", limit, c.rebootAll)
	c.step("remove a host", c.removeHost)
	c.verifyData()
}

// The procedures also work with the formats of this release.
func TestLongGrowNewInstallation(t *testing.T) {
	c := newCluster(t, 4)
	c.install("new")
	c.growAndRepair()
	c.verifyData()
}

func (c *cluster) growAndRepair() {
	c.step("grow to three", c.grow)
	c.step("add a fourth host", c.addHost)
	c.step("add a disk", c.addDisk)
	c.step("replace a disk", c.replaceDisk)
	c.step("reboot one machine", c.rebootOne)
	c.step("replace a metadata node", c.replaceNode)
	c.step("change an address", c.changeAddress)
}

// cluster has a method for each procedure. Besides the pages' commands, they only install the
// package, create and fill volumes, and check the outcome.
type cluster struct {
	*guests
	host    map[int]*machine
	admin   *machine   // host-1, where the administrator works
	members []*machine // the machines that have the package
	idle    []string   // volumes that hold a copy of /root/data
}

// newCluster boots machines with the manual's firewall, which root on the first can reach by SSH.
func newCluster(t *testing.T, size int) *cluster {
	testenv.Long(t)
	n := newNetwork(t)
	c := &cluster{guests: newGuests(t), host: map[int]*machine{}}
	for i := 1; i <= size; i++ {
		c.host[i] = n.machine(fmt.Sprint("host-", i), fmt.Sprint("10.0.0.", i))
	}
	c.admin = c.host[1]
	c.admin.write("/root/.ssh/config", "StrictHostKeyChecking accept-new\n")
	key := c.admin.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cat .ssh/id_ed25519.pub")
	c.admin.run("ln old/*.deb cairn-old.deb; ln new/*.deb cairn-new.deb; head -c 8M /dev/urandom >data")
	for _, m := range c.host {
		m.write("/root/.ssh/authorized_keys", key)
		m.run(fencedBlocks(t, "install.md", "Set up a firewall")[0])
	}
	return c
}

// step runs a procedure that guests must hardly notice. The test has no VMs, so it asks the fencing
// agents whether they would have frozen any.
func (c *cluster) step(name string, work func()) {
	began := time.Now()
	c.guests.step(name, maxPause, work)
	for _, m := range c.members {
		log := m.run(fmt.Sprintf("journalctl --unit cairn-guard --output cat --since @%d", began.Unix()))
		if strings.Contains(log, "too few grantors") {
			c.t.Errorf("%s: %s lost the lease of its VMs:\n%s", name, m.name, log)
		}
	}
}

func (c *cluster) awaitHealthy() {
	c.t.Helper()
	c.admin.await("cairn status --exit-code")
}

// expectRelease checks that the daemons of all machines run the program of a package.
func (c *cluster) expectRelease(release string) {
	for _, m := range c.members {
		m.run(`test "$(dpkg-query -W -f '${Version}' cairn)" = "$(dpkg-deb -f ` + release + `/*.deb Version)"
			for pid in $(systemctl show -p MainPID --value cairn-meta cairn-host cairn-guard); do
				[ $pid = 0 ] || [ /proc/$pid/exe -ef /usr/bin/cairn ]
			done`)
	}
}

func (c *cluster) addIdleVolume(flags string) {
	name := fmt.Sprint("idle-", len(c.idle))
	c.admin.run("cairn volume import " + name + " data " + flags)
	c.idle = append(c.idle, name)
}

// addGuest starts I/O on a new volume, which only works if the machine has the encryption key.
func (c *cluster) addGuest(m *machine) {
	volume := "on-" + m.name
	c.admin.run(fmt.Sprintf("cairn volume create %[1]s --size 1G --encrypt; cairn volume attach %[1]s --host %s", volume, m.name))
	c.start(m, volume)
}

func (c *cluster) addMember(m *machine) {
	m.run("apt-get install -y ./new/*.deb")
	c.members = append(c.members, m)
}

func (c *cluster) install(release string) {
	c.admin.run("ln " + release + "/*.deb .")
	p := follow(c.t, "install.md", "One machine")
	p.next(c.admin, "apt-get install")
	p.next(c.admin, "systemctl enable")
	p.rest(c.admin)
	c.members = []*machine{c.admin}
	c.addIdleVolume("--encrypt")
	c.start(c.admin, "v")
}

func (c *cluster) upgrade() {
	follow(c.t, "upgrade.md", "Upgrade").rest(c.admin)
	c.expectRelease("new")
}

func (c *cluster) rollBack() {
	follow(c.t, "upgrade.md", "Roll back").rest(c.admin)
	c.expectRelease("old")
	c.awaitHealthy()
	c.addIdleVolume("")
}

func (c *cluster) finishUpgrade() {
	follow(c.t, "upgrade.md", "Finish the upgrade").rest(c.admin)
	c.admin.await(`cairn meta ls | awk '/voter/ && $NF == $(NF-1) { n++ } END { exit n != 3 }'`)
	c.awaitHealthy()
}

func (c *cluster) grow() {
	p := follow(c.t, "grow.md", "Grow from one machine to three")
	p.next(c.admin, "set-address")
	join := func(m *machine, hostToken, metaToken string) {
		c.addMember(m)
		p.next(m, "host join", token(hostToken)...)
		p.next(m, "meta join", token(metaToken)...)
	}
	join(c.host[2], p.next(c.admin, "host token"), p.next(c.admin, "meta token"))
	join(c.host[3], p.again(c.admin, "host token"), p.again(c.admin, "meta token"))
	p.rest(c.admin)
	c.expectVoters("meta-1 meta-2 meta-3")
	c.admin.await(`cairn volume ls | tee /dev/stderr | grep -E '^v .* 3 +attached .* healthy$'`)
	c.awaitHealthy()
	c.addGuest(c.host[3])
}

func (c *cluster) expectVoters(want string) {
	c.t.Helper()
	if got := c.admin.run("cairn meta ls | awk '/voter/ { print $1 }' | sort | xargs"); got != want {
		c.t.Fatalf("the voters are %s, want %s", got, want)
	}
}

func (c *cluster) addHost() {
	c.addMember(c.host[4])
	p := follow(c.t, "add-host.md", "Add a host")
	p.next(c.host[4], "host join", token(p.next(c.admin, "host token"))...)
	p.rest(c.admin)
	c.addGuest(c.host[4])
	c.awaitHealthy()
}

func (c *cluster) addDisk() {
	c.admin.plugDisk("/dev/sdb", "100G")
	follow(c.t, "disks.md", "Add a disk").rest(c.admin)
	c.admin.await("cairn store ls | grep /dev/sdb | grep -w ok")
}

func (c *cluster) replaceDisk() {
	// The disk must have a replica that is being written. Placement is random, so this may take several tries.
	c.admin.run(`head -c 4096 /dev/urandom > block.raw
		for try in $(seq 100); do
			cairn volume import on-disk block.raw --format raw --size 1G 2> /dev/null
			if cairn store show $(cairn store ls | awk '/dev.sdb/ { print $1 }') | grep 'volume on-disk'; then break; fi
			cairn volume rm on-disk --now
		done
		cairn volume attach on-disk`)
	c.start(c.admin, "on-disk")
	c.admin.plugDisk("/dev/sdc", "100G")
	if out := follow(c.t, "disks.md", "Replace a disk").next(c.admin, "store replace"); !strings.Contains(out, "safe to remove") {
		c.t.Fatal("the old disk is not reported as safe to remove")
	}
	c.admin.run("blkdiscard --force /dev/sdb") // take the command at its word
	c.awaitHealthy()
}

func (c *cluster) rebootOne() {
	p := follow(c.t, "maintenance.md", "Reboot or repair a host")
	p.next(c.admin, "host maintenance host-2")
	p.next(c.admin, "host show")
	reboot(c.host[2])
	p.rest(c.admin)
	c.awaitHealthy()
}

func (c *cluster) replaceNode() {
	p := follow(c.t, "metadata-nodes.md", "Replace a node")
	p.next(c.host[2], "systemctl disable")
	create := fencedBlocks(c.t, "metadata-nodes.md", "Add a node")[0] // the page refers to this step
	p.next(c.host[4], "meta join", token(c.admin.run(create))...)
	c.expectVoters("meta-1 meta-3 meta-4")
	c.awaitHealthy()
}

func (c *cluster) changeAddress() {
	c.host[3].configureAddress("10.0.0.13")
	follow(c.t, "change-address.md", "Change a machine's address").rest(c.host[3])
	c.admin.run("cairn meta ls | grep -F 10.0.0.13:; cairn host ls | grep -F 10.0.0.13:")
	c.awaitHealthy()
}

func (c *cluster) rebootAll() {
	reboot(c.members...)
	c.awaitHealthy()
}

func (c *cluster) removeHost() {
	p := follow(c.t, "maintenance.md", "Remove a host")
	p.next(c.admin, "host drain host-2")
	c.admin.await("cairn host show host-2 | tee /dev/stderr | grep -E '^replicas of +-$'")
	p.next(c.host[2], "systemctl disable")
	p.next(c.admin, "host rm")
	if hosts := c.admin.run("cairn host ls"); strings.Contains(hosts, "host-2") {
		c.t.Fatalf("host-2 is still listed:\n%s", hosts)
	}
	c.awaitHealthy()
}

func (c *cluster) verifyData() {
	c.verify()
	for _, volume := range c.idle {
		c.admin.run("cairn volume export " + volume + " - --no-encrypt | cmp - data")
	}
}
