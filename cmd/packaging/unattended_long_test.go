package packaging_test

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/smtptest"
)

// A cluster is set up by the manual. A failed disk then causes one mail, a user of the identity
// provider replaces it in the console, and the next mail is the all-clear.
func TestLongUnattendedCluster(t *testing.T) {
	n := preparePlaybook(t)
	o, first, sick := n.office(), n.machines[0], n.machines[1]
	first.run(playbook + ` -e '{"cairn_name": "shop", "cairn_vms": []}'`)
	disk := sick.plugDisk("/dev/sdb", "2G")
	follow(t, "automation.md", "After the installation").rest(sick)
	store := sick.run("cairn store ls | awk '/dev.sdb/ { print $1 }'")
	uri := first.run("cairn volume attach db 2>/dev/null")
	useVolume := func(commands string) { first.run(fmt.Sprintf("qemu-io -f raw %s '%s'", commands, uri)) }
	useVolume("-c 'write -P 1 0 32M'")
	first.await("cairn store show " + store + " | grep 'volume db'")

	connectProvider(o, n.machines)
	o.step("signOn", consoles[0])
	addMailTarget(o, first)

	// Like a disk that has dropped off its bus, the device has no blocks any more.
	failed := time.Now()
	must(t, os.Truncate(output(t, "losetup", "--noheadings", "--output", "BACK-FILE", disk), 0))
	output(t, "losetup", "--set-capacity", disk)
	useVolume("-c 'write -P 2 0 1M'")
	o.nextMail(failed, "[cairn shop] warning: store "+store[:8], "host-2", "cairn store replace", "1 open problem")

	spare := sick.plugDisk("/dev/sdc", "2G")
	replaced := time.Now()
	o.step("replace", spare)
	o.nextMail(replaced, "resolved: store "+store[:8], "All reported problems are resolved")
	t.Log(first.run("cairn status --exit-code; cairn audit --search sso:ann"))
	first.run("cairn audit --search " + spare + " | grep 'sso:ann@example.com'")
	first.run("cairn audit --search 'replace store " + store[:8] + "' | grep 'sso:ann@example.com.*create_task'")
	first.run("cairn store show $(cairn store ls | grep -w " + spare + " | cut -d ' ' -f 1) | grep 'volume db'")
	useVolume("-c 'read -P 2 0 1M' -c 'read -P 1 1M 31M'")
	if more := o.mail.Mails()[o.read:]; len(more) > 0 {
		t.Errorf("further mails: %v", more)
	}
}

var consoles = []string{"https://10.0.0.1:7103", "https://10.0.0.2:7103", "https://10.0.0.3:7103"}

// connectProvider gives each metadata node the settings that the manual shows.
func connectProvider(o *office, nodes []*machine) {
	const secret = "the-client-secret"
	t := o.t
	issuer, certificate, _ := strings.Cut(o.step("register", secret, strings.Join(consoles, " ")), " ")
	page, err := os.ReadFile("../../docs/how-to/single-sign-on.md")
	must(t, err)
	blocks := regexp.MustCompile("(?s)```ini\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	if len(blocks) != 2 {
		t.Fatalf("expected the settings for the address and for the provider: %q", blocks)
	}
	for i, m := range nodes {
		fill := strings.NewReplacer("https://meta-1.example.com:7103", consoles[i], "https://id.example.com", issuer, "# ca_file", "ca_file")
		output(t, "cp", certificate, m.path("/etc/cairn/oidc-ca.pem"))
		m.run("umask 077; echo " + secret + " >/etc/cairn/oidc-secret")
		m.write("/etc/cairn/meta.toml", fill.Replace(blocks[0][1]+m.run("cat /etc/cairn/meta.toml")+"\n"+blocks[1][1]))
		m.run(fencedBlocks(t, "single-sign-on.md", "Connect the provider")[0])
		m.await("cairn status --exit-code")
	}
}

func addMailTarget(o *office, m *machine) {
	m.write("/root/smtp.txt", smtptest.Password+"\n")
	m.write("/root/ca.pem", o.mail.CA)
	p := follow(o.t, "notifications.md", "Send mail")
	p.next(m, "notify add", "mail.example.com:587", o.mail.Addr+" --ca-file ca.pem")
	m.run("rm smtp.txt")
	sent := time.Now()
	p.next(m, "notify test")
	for range m.network.machines {
		o.nextMail(sent, "test message")
	}
}
