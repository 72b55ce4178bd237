// This file follows the three-machine tutorial, and the firewall and monitoring guides, on three
// simulated machines.

package manual_test

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

const threeMachinesPage = repositoryRoot + "docs/tutorials/three-machines.md"

// shellBlock returns the only sh block in a section of a manual page.
func shellBlock(t *testing.T, page, section string) string {
	t.Helper()
	b, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(b), "\n## "+section+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	blocks := strings.Split(text, "```sh\n")[1:]
	if len(blocks) != 1 {
		t.Fatalf("section %q of %s has %d sh blocks, want 1", section, page, len(blocks))
	}
	block, _, _ := strings.Cut(blocks[0], "```")
	return strings.TrimRight(block, " ")
}

// threeMachinesScript creates three machines, each with its own network, /etc, /run and /var/lib.
// It ends when the first of them ends.
const threeMachinesScript = `
mount -t tmpfs run /run
mkdir /run/cgroup
mount --rbind /sys/fs/cgroup /run/cgroup # ip netns exec replaces /sys
ip link add cables type bridge
ip link set cables up
for n in 1 2 3; do
  mkdir -p $ROOT/$n/lib
  cp -a /etc $ROOT/$n/etc
  mkdir -p $ROOT/$n/etc/cairn
  echo own > $ROOT/$n/etc/cairn/volume.key # as the package creates it
done
for n in 1 2 3; do
  ip netns add m$n
  ip link add port$n type veth peer name eth0 netns m$n
  ip link set port$n master cables up
  ip netns exec m$n unshare --mount bash -eux $ROOT/machine $n > $ROOT/$n/out 2>&1 &
done
wait -n || failed=1
cat $ROOT/*/out
exit ${failed:-0}
`

// machineScript sets up one machine. It provides an ssh and an scp that reach the machines, and a
// systemctl that runs the commands in the sample units.
const machineScript = `
ALL=$ROOT
ROOT=$ROOT/$1
ssh() { bash -c "${2//\/etc\//$ALL/${1#root@10.0.0.}/etc/}"; } # root@10.0.0.N COMMAND
scp() { # -p cluster/10.0.0.N/* root@10.0.0.N:/etc/cairn
  local to=${@: -1}
  to=${to#root@10.0.0.}
  cp "${@:1:$#-1}" "$ALL/${to%%:*}/etc/cairn"
  touch "$ALL/${to%%:*}/copied"
}
mount --bind $ROOT/etc /etc
for u in cairn-meta.service cairn-host.service cairn-guard.service; do # as the package installs them
  cairn config sample $u > /etc/systemd/system/$u
done
getent group cairn || groupadd --system cairn
getent group cairn-meta || groupadd --system cairn-meta
getent passwd cairn || useradd --system --no-log-init --gid cairn cairn
mount --rbind /run/cgroup /sys/fs/cgroup
mount --bind $ROOT/lib /var/lib
mount -t tmpfs run /run # otherwise the three fencing agents would share one lease page
ip link set lo up
ip link set eth0 up
ip addr add 10.0.0.$1/24 dev eth0
systemctl() {
  local u unit
  for u in "$@"; do
    if unit=/etc/systemd/system/${u%.service}.service; test -e $unit; then
      $(sed -n 's:^ExecStartPre=/usr/bin/::p' $unit)
      $(sed -n 's:^ExecStart=/usr/bin/::p' $unit) 2> $ROOT/${u%.service}.log &
      systemctl $(sed -n 's:^Wants=::p' $unit | grep -o 'cairn-[a-z]*')
    fi
  done
}
`

// serveExamples runs the commands that the test sends on descriptor 3, one per line, and reports
// each exit status on descriptor 4. The VM's image is an empty disk, since the test downloads nothing.
const serveExamples = `
export HOME=$ROOT
mkdir ~/.ssh
echo 'ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA root' > ~/.ssh/id_ed25519.pub
qemu-img create -q -f qcow2 debian-12.qcow2 2G
while IFS= read -r line <&3; do
  status=0
  bash -c "$line" > $ALL/output 2>&1 || status=$?
  echo $status >&4
done
`

// attachChecks verifies that a volume is attached on the machine where the command runs, and that
// the command points out an attachment on another machine.
const attachChecks = `
cairn volume create w --size 1G
cairn volume attach w --host host-2
cairn volume attach w 2>&1 | grep -F 'cairn volume attach w --host host-1 --hand-over'
test "$(cairn volume attach w -o json | grep -c '"host": "host-2"\|"uri": "nbd+unix:')" = 2
cairn volume create x -o json --size 1G | grep '"name": "x"'
`

// scrapeChecks verifies that the metrics are readable with Prometheus's credential, and not without.
const scrapeChecks = `
key=/etc/cairn/prometheus/key.pem
for m in 10.0.0.1:7102 10.0.0.2:7112; do
  timeout 5 openssl s_client -quiet -cert $key -key $key -connect $m <<< $'GET /metrics HTTP/1.0\n\n' 2> /dev/null | grep -c ^cairn_ > /dev/null
  if timeout 5 openssl s_client -quiet -connect $m <<< $'GET /metrics HTTP/1.0\n\n' 2> /dev/null | grep ^cairn_; then exit 1; fi
done
`

// TestThreeMachinesTutorial runs the tutorial's commands from the page itself. It leaves out the
// package installation, which cmd/packaging tests, and the SSH login to the guest.
func TestThreeMachinesTutorial(t *testing.T) {
	t.Parallel()
	testenv.Root(t)
	testenv.Programs(t, "unshare", "useradd", "ip", "nft", "openssl", "qemu-img", "qemu-system-x86_64")
	script := machineScript +
		"cd $ROOT\nif [ $1 = 1 ]; then\n" + shellBlock(t, threeMachinesPage, "2. Generate the configuration") + "fi\n" +
		"until [ -e $ROOT/copied ]; do sleep 0.1; done\n" +
		"grep -qx own /etc/cairn/volume.key.old\n" +
		"sed -i 's/^size/thin = true\\n&/' /etc/cairn/host.toml\n" + // step 3: choose the disks
		shellBlock(t, threeMachinesPage, "4. Start the daemons") +
		shellBlock(t, repositoryRoot+"docs/how-to/install.md", "Set up a firewall") +
		// Status reports a stopped fencing agent only after some seconds, which a fast machine would miss.
		"until grep -qs 'new epoch' $ROOT/cairn-guard.log; do sleep 0.1; done\ntouch $ROOT/started\n" +
		"until cairn status --exit-code > /dev/null && [ $(ls $ALL/*/started | wc -l) = 3 ] && [ $(cairn host ls | wc -l) = 4 ]; do sleep 0.1; done\n" +
		"[ $1 = 1 ] || { exec 3<&- 4>&-; wait; }\n" +
		serveExamples + shellBlock(t, repositoryRoot+"docs/how-to/monitoring.md", "With Prometheus") + attachChecks + scrapeChecks
	root := exampleHome(t)
	if err := os.WriteFile(filepath.Join(root, "machine"), []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}
	checkOnMachines(t, threeMachinesPage, root, threeMachinesScript, 240)
}

// checkOnMachines runs a script in new namespaces, and has it serve a page's examples as serveExamples does.
func checkOnMachines(t *testing.T, page, root, script string, seconds int) {
	t.Helper()
	commandsIn, commands, err1 := os.Pipe()
	statuses, statusesOut, err2 := os.Pipe()
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	cmd := exec.Command("timeout", "-s", "KILL", fmt.Sprint(seconds), "unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", "-eu", "-c", script)
	cmd.Env = append(os.Environ(), "ROOT="+root, "PATH="+filepath.Join(root, "bin")+":"+os.Getenv("PATH")+":/usr/sbin:/sbin")
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = &log, &log, []*os.File{commandsIn, statusesOut}
	if err := errors.Join(cmd.Start(), commandsIn.Close(), statusesOut.Close()); err != nil {
		t.Fatal(err)
	}
	defer func() { // closing the pipe lets the first machine run its final checks
		if err := errors.Join(commands.Close(), cmd.Wait(), statuses.Close()); err != nil {
			t.Errorf("%v\n%s", err, &log)
		}
	}()
	replies := bufio.NewReader(statuses)
	readManualPage(t, page).check(t, func(line string) (string, error) {
		_, sendErr := fmt.Fprintln(commands, line)
		status, err := replies.ReadString('\n')
		if err := errors.Join(sendErr, err); err != nil {
			t.Fatalf("the machines stopped before %q finished: %v", line, err)
		}
		out, err := os.ReadFile(filepath.Join(root, "output"))
		if status != "0\n" {
			err = fmt.Errorf("exit status %s", status)
		}
		return string(out), err
	})
}
