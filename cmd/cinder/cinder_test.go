// Package cinder_test tests the OpenStack driver in a real Cinder against a real cluster. It runs
// Cinder's interface compliance check and calls each method as the volume manager does. The
// script .ci/provide unpacks Cinder from Debian's packages.
package cinder_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

const interfaceCheck = "cinder.tests.compliance.test_volume_drivers"

// operatorEnv returns the environment of a user who is logged in as an operator, so that the minimum
// undelete period applies. The credential is not in HOME, which Cinder's tests replace.
func operatorEnv(t *testing.T, c *cluster.Cluster, bin string) []string {
	t.Helper()
	token, err := c.Cairn(t.Context(), "user", "add", "cinder", "--role", "operator")
	if err != nil {
		t.Fatal(err)
	}
	env := append(os.Environ(), "HOME="+t.TempDir(), "XDG_CONFIG_HOME="+t.TempDir())
	login := exec.CommandContext(t.Context(), bin, "login", strings.TrimSpace(token))
	login.Env = env
	if out, err := login.CombinedOutput(); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	return env
}

// Cinder discovers the driver, the driver passes the interface check, and its methods work.
func TestLongDriver(t *testing.T) {
	testenv.Long(t)
	packages := os.Getenv("CAIRN_CINDER")
	if packages == "" {
		testenv.Missing(t, "Cinder's Python packages in $CAIRN_CINDER")
	}
	testenv.Programs(t, "/usr/bin/python3", "qemu-io", "qemu-img")
	c, err := cluster.Start(t.Context(), cluster.Config{Bin: testenv.Binary(t)})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if t.Failed() {
			t.Log(c.Tail())
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}()
	nodes, err := c.MetaNodes(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var meta []string
	for _, n := range nodes {
		meta = append(meta, n.Addr)
	}
	bin, err := filepath.Abs(testenv.Binary(t))
	if err != nil {
		t.Fatal(err)
	}
	env := operatorEnv(t, c, bin)
	cmd := exec.CommandContext(t.Context(), "/usr/bin/python3", "testdata/run.py", ".", interfaceCheck, "driver_methods") // the packages are built for Debian's Python
	cmd.Env = append(env, "CAIRN_BIN="+bin, "CAIRN_META="+strings.Join(meta, ","),
		"PYTHONPATH="+packages, "PYTHONPYCACHEPREFIX="+filepath.Join(packages, ".compiled"))
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	if text := string(out); !strings.Contains(text, "drivers: CairnDriver\n") || !strings.Contains(text, "test_volume_driver_compliance_1 ... ok") {
		t.Errorf("Cinder's check has not seen the driver:\n%s", text)
	}
}
