package advice_test

import (
	"fmt"
	"os"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// giveKey restarts a host with its own file for the key "default": a copy of another file, or a new key.
func giveKey(c *testkit.Cluster, host, from string, old ...string) (file string) {
	file = c.Beside(host + ".key")
	if from == "" {
		testkit.Tool(c.T, c.Program, "config", "key", file)
	} else {
		testkit.Tool(c.T, "cp", "-p", from, file)
	}
	restartWith(c, host, "key", []map[string]any{{"name": "default", "file": file, "old_files": old}})
	return file
}

const replaceKey = "rename the file, add its new name to old_files of that [[key]], copy the cluster's key from "

func TestLongKeyIsMissingOrWrong(t *testing.T) {
	long(t)
	c := start(t, 1, 3)
	right := giveKey(c, "host-1", "")
	createVolume(c, "v", 3, "--encrypt")
	c.OK("snapshot", "create", "v@s")
	c.OK("volume", "detach", "v")
	snapshot := c.OK("volume", "attach", "v@s", "--host", "host-1")

	c.Stop("host-1", syscall.SIGTERM)
	c.AwaitFinding("key-unavailable", "start host-1")
	c.AwaitFinding("volumes-lack-key", "start a host that has the key")
	c.Start("host-1")
	c.AwaitRecovery()

	c.Stop("host-1", syscall.SIGTERM)
	back := moveAway(c, right)
	c.Start("host-1")
	c.AwaitFinding("key-file-unusable", "restore the file", "without a restart")
	back()
	c.AwaitRecovery()
	testkit.Tool(t, "qemu-io", "-r", "-f", "raw", snapshot, "-c", fmt.Sprintf("read -P %d 0 64k", pattern))

	wrong := giveKey(c, "host-2", "")
	c.AwaitFinding("key-wrong", replaceKey+"host-1")
	c.Must(os.Rename(wrong, wrong+".old"))
	giveKey(c, "host-2", right, wrong+".old")
	c.AwaitRecovery()
	wantService(c, c.OK("volume", "attach", "v", "--host", "host-2"))
}

func TestLongRepositoryWorksWhileOneHostLacksItsKey(t *testing.T) {
	long(t)
	c := start(t, 1, 2)
	first := giveKey(c, "host-1", "")
	second := giveKey(c, "host-2", first)
	c.Must(os.WriteFile(c.Beside("passphrase"), []byte("some long words"), 0o600))
	c.OK("repo", "add", "nas", c.Beside("nas"), "--hosts", "all", "--passphrase-file", c.Beside("passphrase"))
	loseKey := func(host, file string) {
		c.Stop(host, syscall.SIGTERM)
		moveAway(c, file)
		c.Start(host)
	}
	loseKey("host-1", first)
	c.OK("backup", "ls", "nas")
	c.OK("backup", "verify", "nas")
	loseKey("host-2", second)
	c.Fails("`cairn key ls`", "backup", "ls", "nas")
}

func TestLongKeyServiceIsDown(t *testing.T) {
	long(t)
	c := start(t, 1, 0)
	service := []string{"/bin/sh", "-c", `test -e "$0" && cat`, c.Beside("up")}
	restartWith(c, configureHost(c, 1), "key", []map[string]any{{"name": "default", "wrap": service, "unwrap": service}})
	c.AwaitFinding("key-service-failed", "retries")
	c.Must(os.WriteFile(c.Beside("up"), nil, 0o600))
	c.AwaitRecovery()
	wantService(c, createVolume(c, "v", 1, "--encrypt"))
}
