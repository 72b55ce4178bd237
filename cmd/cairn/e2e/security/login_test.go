package security_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Login works as soon as a new cluster is ready.
func TestLoginRightAfterStartup(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1")
	r := testkit.Run(t, "env", "HOME="+n.Beside(""), "XDG_CONFIG_HOME=", testkit.Binary(t), "login", n.OK("user", "add", "ann"), "-o", "json")
	if r.Status != 0 {
		t.Fatalf("cairn login: status %d: %s", r.Status, r.Err)
	}
	if l := testkit.Decode[struct{ Name, Cluster string }](t, r.Out); !strings.Contains(l.Name, "ann") || l.Cluster == "" {
		t.Errorf("cairn login reports %+v", l)
	}
}

// groupSetup sets up a machine with a group "cairn", and starts a cluster.
const groupSetup = `
sed '$acairn:x:65533:' /etc/group > $ROOT/group
mount --bind $ROOT/group /etc/group
mount -t tmpfs run /run
cp $CAIRN $ROOT/cairn
mkdir $ROOT/in $ROOT/out
chown 65534 $ROOT/in $ROOT/out
chmod 755 $ROOT $ROOT/..
$ROOT/cairn up --dir $ROOT/c --hosts 1 --meta-nodes 1 > $ROOT/ready &
until grep -q ready $ROOT/ready; do sleep 0.05; done
export CAIRN_META=$(sed -n 's/.*"api": "\(.*\)".*/\1/p' $ROOT/c/cluster.json)
as() { HOME=$ROOT/$1 XDG_CONFIG_HOME= setpriv --reuid=65534 --regid=65534 --groups=$2 "${@:3}"; }
admin() { CAIRN_META= $ROOT/cairn --dir $ROOT/c "$@"; }
`

// operatorGroupScript runs commands as a member and as a non-member.
const operatorGroupScript = `
as in 65533 $ROOT/cairn volume create v --size 64M
as in 65533 $ROOT/cairn volume attach v
if as in 65533 $ROOT/cairn tenant set acme --logical 1G; then exit 1; fi
if as out 65534 $ROOT/cairn volume ls; then exit 1; fi
if as in 65534 $ROOT/cairn volume ls; then exit 1; fi
member=nobody@$(uname -n)
admin user rm $member
if as in 65533 $ROOT/cairn volume ls; then exit 1; fi
rm -r $ROOT/in/.config
if as in 65533 $ROOT/cairn volume ls; then exit 1; fi
admin user set $member --role operator
as in 65533 $ROOT/cairn volume ls
admin user revoke $(admin user ls | awk '/ local / { for (i = 1; $i != "local"; i++); print $(i - 1) }')
as in 65533 $ROOT/cairn volume ls
`

// Members of the local group "cairn" are operators without logging in. Other users are refused,
// as are former members and members whom an administrator has removed.
func TestLocalGroupGrantsOperatorRole(t *testing.T) {
	t.Parallel()
	runWithGroup(t, "60", operatorGroupScript, "\nnbd+unix:///v?socket=", "may not do this", "requires authentication", "is no longer in it", "was removed from this cluster")
}

// formerMemberScript gives a key and a token to the users nobody and daemon. The user database lists
// only the latter as a member, until it leaves.
const formerMemberScript = `
sed 's/^cairn:.*/&daemon/' /etc/group > $ROOT/members
cat $ROOT/members > $ROOT/group
chown 1 $ROOT/out
HOME=$ROOT/out XDG_CONFIG_HOME= setpriv --reuid=1 --regid=1 --groups=65533 $ROOT/cairn api token
as in 65533 $ROOT/cairn api token
keys() { admin user ls > $ROOT/users; grep -c "^$1@" $ROOT/users; }
test $(keys nobody) = 2
until test $(keys nobody) = 0; do sleep 1; done
test $(keys daemon) = 2
sed 's/^cairn:.*/cairn:x:65533:/' $ROOT/members > $ROOT/group
until test $(keys daemon) = 0; do sleep 1; done
`

// The metadata node revokes the key of a former member, and the tokens created with it.
func TestLongFormerMemberLosesCredentials(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	runWithGroup(t, "300", formerMemberScript)
}

// runWithGroup runs a script after groupSetup for at most the given seconds, and checks its output.
func runWithGroup(t *testing.T, seconds, script string, wants ...string) {
	testenv.Root(t)
	testenv.Programs(t, "timeout", "unshare", "bash", "mount", "setpriv")
	root := testkit.Dir(t)
	if err := os.Mkdir(root, 0o755); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("timeout", seconds, "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", "-eux", "-c", groupSetup+script+"admin down\nwait")
	cmd.Env = append(os.Environ(), "ROOT="+root, "CAIRN="+testkit.Binary(t), "PATH="+os.Getenv("PATH")+":/usr/sbin:/sbin")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	for _, want := range wants {
		if !strings.Contains(string(out), want) {
			t.Fatalf("%q is wanted:\n%s", want, out)
		}
	}
}
