// This file deletes and replaces the files of running daemons.

package advice_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/smtptest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// The deleted file holds the volume's only replica.
func TestLongOpenStoreFileIsDeleted(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	uri := createVolume(c, "v", 1)
	c.Must(os.Remove(c.StoresOfHost("host-1")[0].Path))
	advice := c.AwaitFinding("store-file-gone", "do not stop the host")
	c.Fails("a restart may lose data", "host", "maintenance", "host-1", "--for", "1h", "--force")
	advice.Run("store replace", c.Beside("new"))
	c.Stop("host-1", syscall.SIGTERM)
	c.Start("host-1")
	c.AwaitRecovery()
	wantService(c, uri)
}

func TestLongNBDSocketIsDeleted(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	uri := createVolume(c, "v", 1)
	_, socket, _ := strings.Cut(uri, "socket=")
	c.Must(os.Remove(socket))
	c.AwaitFinding("nbd-socket-gone", "restart the host's process")
	c.Stop("host-1", syscall.SIGTERM)
	c.Start("host-1")
	c.AwaitRecovery()
	wantService(c, uri)
}

func TestLongOpenMetadataFilesAreDeleted(t *testing.T) {
	long(t)
	c := start(t, 3, 1)
	uri, leader, dir := createVolume(c, "v", 1), c.Leader(), ""
	edit(c, leader, func(cfg machines.Config) { dir = cfg["dir"].(string) })
	files, err := os.ReadDir(dir)
	c.Must(err)
	for _, f := range files {
		c.Must(os.RemoveAll(filepath.Join(dir, f.Name())))
	}
	c.AwaitFinding("meta-files-gone", "restart this node").Run("meta backup", c.Beside("backup"))
	c.Stop(leader, syscall.SIGKILL)
	c.Start(leader)
	c.AwaitRecovery()
	wantService(c, uri)
}

func TestLongCertificateIsRenewedWithoutItsKey(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	requireAuthentication(c)
	cert, key := smtptest.Certificate(t, time.Hour)
	certFile, keyFile := fileWith(c, "cert.pem", string(cert)), fileWith(c, "key.pem", string(key))
	edit(c, "meta-1", func(cfg machines.Config) { cfg["http_key"] = keyFile })
	restartWith(c, "meta-1", "http_cert", certFile)
	restartWith(c, "host-1", "nbd_tcp", map[string]any{"listen": "127.0.0.77:10809", "cert": certFile, "key": keyFile, "ca": certFile,
		"client": []map[string]any{{"name": "client", "volumes": []string{"v"}}}})
	cert, key = smtptest.Certificate(t, 90*24*time.Hour)
	fileWith(c, "cert.pem", string(cert))
	c.AwaitFinding("nbd-certificate-expiring", "matching pair")
	testkit.Until(t, "the node has read the new file", func() bool { return strings.Contains(c.Log("meta-1"), "an earlier one stays in use") })
	c.AwaitFinding("certificate-expiring", "matching pair")
	fileWith(c, "key.pem", string(key))
	c.AwaitRecovery()
}
