package volume_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Each kind of object is listed with the tag that its commands compare, and another object of its name has another.
func TestChangesNameWhatTheySaw(t *testing.T) {
	t.Parallel()
	c := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	run := func(line string, more ...string) testkit.Result {
		return c.Cairn(append(strings.Fields(line), more...)...)
	}
	ok := func(line string, more ...string) string { return c.OK(append(strings.Fields(line), more...)...) }
	tagOf := func(list string) string {
		all := testkit.Decode[[]struct{ ETag string }](t, ok(list, "-o", "json"))
		return all[len(all)-1].ETag
	}
	ok("volume create base --size 1M")
	ok("vm create first --volume base")
	for _, o := range []struct{ create, list, change, remove string }{
		{"volume create db --size 2M", "volume ls", "volume resize db --size 5M", "volume rm db"},
		{"snapshot create base@s", "snapshot ls base", "snapshot rm base@s; snapshot create base@s", "snapshot rm base@s"},
		{"vm snapshot create first@s", "vm snapshot ls", "vm snapshot rm first@s; vm snapshot create first@s", "vm snapshot rm first@s"},
		{"volume create disk --size 1M; vm create web --volume disk", "vm ls", "vm set web --cpus 2", "vm rm web"},
		{"vm network set lan --bridge br0", "vm network ls", "vm network set lan --vlan 5", "vm network rm lan"},
		{"tenant create acme", "tenant ls", "tenant set acme --logical 1G", "tenant rm acme"},
		{"protect set p --volume base --every 24h --keep last=2", "protect ls", "protect pause p", "protect rm p"},
		{"repo add nas " + c.Beside("nas") + " --hosts all --no-encrypt", "repo ls", "repo set nas --bwlimit 5M", "repo rm nas"},
		{"notify add ops --smtp mail.example:587 --from a@example.com --to b@example.com --paused", "notify ls", "notify set ops --severity critical", "notify rm ops"},
	} {
		for line := range strings.SplitSeq(o.create, ";") {
			ok(line)
		}
		seen := tagOf(o.list)
		for line := range strings.SplitSeq(o.change, ";") {
			ok(line)
		}
		if r := run(o.remove, "--if-match", seen); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "has changed") {
			t.Errorf("%s after %s: %+v", o.remove, o.change, r)
		}
		seen = tagOf(o.list)
		ok(o.remove, "--if-match", seen)
		testkit.WantText(t, run(o.remove, "--if-match", seen), "does not exist")
	}

	ok("api token zoe --role viewer")
	account := func() string {
		users := testkit.Decode[[]userops.User](t, ok("user ls -o json"))
		return users[slices.IndexFunc(users, func(u userops.User) bool { return u.Name == "zoe" })].ETag
	}
	asViewer := account()
	ok("user set zoe --role operator --if-match", asViewer)
	testkit.WantText(t, run("user rm zoe --if-match", asViewer), "has changed")
	ok("user rm zoe --if-match", account())

	store := c.StoresOfHost("host-1")[0].ID
	for _, o := range []struct{ list, change, again string }{
		{"host ls", "host maintenance host-1 --for 1h --force", "host resume host-1"},
		{"store ls", "store grow " + store + " --size 80G", "store resume " + store},
	} {
		seen := tagOf(o.list)
		ok(o.change, "--if-match", seen)
		testkit.WantText(t, run(o.again, "--if-match", seen), "has changed")
		ok(o.again, "--if-match", tagOf(o.list))
	}

	ok("volume create swapped --size 1M")
	seen := tagOf("volume ls")
	ok("volume rename swapped old")
	ok("volume create swapped --size 1M")
	c.Fails("has changed", "volume", "rm", "swapped", "--if-match", seen)
	c.Refuses("exactly one volume", "volume", "rm", "swapped", "old", "--if-match", seen)
	c.Refuses("is empty", "volume", "rm", "swapped", "--if-match", "")
	c.Refuses("is empty", "standby", "promote", "swapped", "--if-match", "")
	ok("volume show swapped")
}
