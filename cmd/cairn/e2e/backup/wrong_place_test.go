package backup

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Neither a backup nor a restore goes to a place or a tenant that the user has not chosen.
func TestWrongPlaces(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.OK("repo", "add", "nas", n.Beside("nas"), "--hosts", "all", "--no-encrypt")
	for name, check := range map[string]func(*testkit.Cluster){
		"unmounted":            checkFirstBackupToUnmountedDirectory,
		"unmounted registered": checkBackupToUnmountedRegisteredLocation,
		"directory":            checkDirectoryWithRegisteredName,
		"location":             checkTenantsRepositoryByLocation,
		"former tenant":        checkRestoreOfFormerTenant,
		"former backups":       checkFormerTenantsBackupsAreHidden,
	} {
		t.Run(name, func(t *testing.T) {
			check(testkit.At(t, n.Dir))
		})
	}
	n.OK("down")
	for line, want := range map[string]struct {
		status int
		says   string
	}{
		"repo sweep nas":    {testkit.ExitUsage, "write ./nas"},
		"backup rm nas v@1": {testkit.ExitUsage, "write ./nas"},
		"backup ls nas":     {testkit.ExitOK, "reading the directory ./nas"},
		"backup ls ./nas":   {testkit.ExitOK, ""},
	} {
		r := testkit.Run(t, "env", append([]string{"-C", n.Beside(""), n.Program, "--dir", n.Dir}, strings.Fields(line)...)...)
		if r.Status != want.status || !strings.Contains(r.Err, want.says) {
			t.Errorf("%s, while the cluster cannot be asked: %+v", line, r)
		}
	}
}

func smallVolume(n *testkit.Cluster, name string, flags ...string) {
	n.T.Helper()
	n.OK(append([]string{"volume", "create", name, "--size", "1M", "--replicas", "1"}, flags...)...)
}

func checkFirstBackupToUnmountedDirectory(n *testkit.Cluster) {
	usb := n.Beside("usb")
	smallVolume(n, "saved")
	smallVolume(n, "first")
	n.OK("vm", "create", "first", "--volume", "first", "--memory", "64M")
	n.OK("backup", "create", "saved", usb)
	n.Must(os.Rename(usb, usb+".away"))
	n.Fails("is mounted", "backup", "create", "first", usb)
	n.Must(os.Mkdir(usb, 0o700))
	n.Fails("--new-repository", "vm", "backup", "create", "first", usb)
	n.Must(os.Remove(usb)) // fails unless it is still empty
	n.OK("vm", "backup", "create", "first", usb, "--new-repository")
	n.Must(os.RemoveAll(usb))
	n.OK("backup", "create", "saved", usb, "--new-repository")
}

func checkBackupToUnmountedRegisteredLocation(n *testkit.Cluster) {
	share := n.Beside("share")
	smallVolume(n, "unsaved")
	n.OK("repo", "add", "share", share, "--hosts", "all", "--no-encrypt")
	n.Must(os.Rename(share, share+".away"))
	n.Fails("is mounted", "backup", "create", "unsaved", share)
	n.Must(os.Rename(share+".away", share))
}

func checkDirectoryWithRegisteredName(n *testkit.Cluster) {
	here := n.T.TempDir()
	in := func(says string, args ...string) {
		n.T.Helper()
		r := testkit.Run(n.T, "env", slices.Concat([]string{"-C", here, n.Program}, args)...)
		if (r.Status == testkit.ExitOK) != (says == "") || !strings.Contains(r.Err, says) {
			n.T.Errorf("%v: %+v", args, r)
		}
	}
	smallVolume(n, "twice")
	name := n.OK("backup", "create", "twice", filepath.Join(here, "nas"))
	for _, line := range []string{"backup create twice nas", "backup restore nas twice copy", "repo recovery nas", "repo sweep nas", "backup rm nas " + name} {
		in("write ./nas or repo:nas", append(strings.Fields(line), "--dir", n.Dir)...)
	}
	in("", "backup", "rm", "./nas", name, "--dir", n.Dir)
	in("", "backup", "create", "twice", "repo:nas", "--dir", n.Dir)
	n.Must(os.Rename(filepath.Join(here, "nas"), filepath.Join(here, "other")))
	in("", "backup", "ls", "other", "--dir", n.Dir)
}

func checkTenantsRepositoryByLocation(n *testkit.Cluster) {
	own, alias := n.Beside("own"), n.Beside("alias")
	n.OK("tenant", "create", "zeta")
	smallVolume(n, "foreign")
	smallVolume(n, "zeta.web", "--tenant", "zeta")
	n.OK("vm", "create", "zeta.web", "--volume", "zeta.web", "--memory", "64M", "--tenant", "zeta", "--priority", "5")
	n.OK("vm", "create", "foreign", "--volume", "foreign", "--memory", "64M")
	n.OK("vm", "backup", "create", "foreign", own)
	n.OK("vm", "backup", "create", "zeta.web", own)
	n.OK("repo", "add", "own", own, "--hosts", "all", "--tenant", "zeta", "--no-encrypt")
	n.Must(os.Rename(own, alias))
	n.Fails("may not choose", "vm", "restore", alias, "zeta.web", "zeta.copy")
	n.Must(os.Rename(alias, own))
	for _, repo := range []string{"own", own} {
		n.Fails("may not choose", "vm", "restore", repo, "zeta.web", "zeta.copy")
	}
	n.OK("vm", "restore", own, "zeta.web", "zeta.copy", "--trust-definition")
	n.Refuses("--tenant", "backup", "restore", own, "foreign", "foreign-copy")
	n.OK("backup", "restore", own, "foreign", "foreign-copy", "--tenant", "")
	n.OK("backup", "restore", own, "zeta.web", "zeta.disk")
	n.Fails("not that tenant's", "vm", "restore", own, "foreign", "zeta.foreign", "--tenant", "zeta")
	n.OK("vm", "restore", own, "foreign", "foreign-vm", "--tenant", "", "--trust-definition")
}

// replaceTenant backs up the VM and volume TENANT.old, and creates another tenant with the volume and VM TENANT.new.
func replaceTenant(n *testkit.Cluster, tenant, repo string) (backup string) {
	create := func(name string) {
		n.OK("tenant", "create", tenant)
		smallVolume(n, name, "--tenant", tenant)
		n.OK("vm", "create", name, "--volume", name, "--memory", "64M", "--tenant", tenant)
	}
	create(tenant + ".old")
	backup = n.OK("vm", "backup", "create", tenant+".old", repo)
	n.OK("vm", "rm", tenant+".old")
	n.OK("volume", "rm", tenant+".old", "--now")
	n.OK("tenant", "rm", tenant)
	create(tenant + ".new")
	return backup
}

func checkRestoreOfFormerTenant(n *testkit.Cluster) {
	old := replaceTenant(n, "acme", "nas")
	smallVolume(n, "acme.free", "--tenant", "acme")
	for _, line := range []string{"backup restore nas acme.old acme.copy", "backup restore " + n.Beside("nas") + " acme.old acme.copy2",
		"vm restore nas acme.old acme.vm", "vm restore " + n.Beside("nas") + " acme.old acme.vm2",
		"backup restore nas " + old + " --into acme.free", "vm restore nas " + old + " --into acme.new"} {
		if r := n.Cairn(strings.Fields(line)...); r.Status != testkit.ExitUsage || !strings.Contains(r.Err, "earlier tenant") {
			n.T.Errorf("%s: %+v", line, r)
		}
	}
	n.OK("backup", "restore", "nas", "acme.old", "acme.chosen", "--tenant", "acme")
	n.OK("backup", "restore", "nas", old, "--into", "acme.free", "--across-tenants")
	n.OK("vm", "backup", "create", "acme.new", "nas")
	n.OK("vm", "restore", "nas", "acme.new", "acme.again")
}

func checkFormerTenantsBackupsAreHidden(n *testkit.Cluster) {
	dir := n.Beside("inherited")
	replaceTenant(n, "beta", dir)
	n.OK("repo", "add", "inherited", dir, "--hosts", "all", "--tenant", "beta", "--no-encrypt")
	n.OK("backup", "create", "beta.new", "inherited")
	if list := n.OK("backup", "ls", "inherited"); strings.Contains(list, "beta.old") || !strings.Contains(list, "beta.new") {
		n.T.Errorf("the new tenant's repository lists\n%s", list)
	}
	n.Fails("has no backup", "backup", "restore", "inherited", "beta.old", "beta.taken", "--tenant", "beta")
	n.Fails("has no backup", "backup", "export", "inherited", "beta.old", n.Beside("beta.raw"))
	n.OK("backup", "restore", "inherited", "beta.new", "beta.copy")
}
