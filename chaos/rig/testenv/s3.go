package testenv

import (
	"bytes"
	"net"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
)

// S3 is a real S3 server without buckets. It supports versioning and Object Lock.
type S3 struct {
	Endpoint, Region     string
	AccessKey, SecretKey string
	Dir                  string // holds a directory for each bucket, with its visible objects as files
}

// StartS3 starts the server that $CAIRN_VERSITYGW names, until the end of the test.
func StartS3(t testing.TB) S3 {
	t.Helper()
	program := os.Getenv("CAIRN_VERSITYGW")
	if program == "" {
		Missing(t, "an S3 server (CAIRN_VERSITYGW)")
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err == nil {
		err = l.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	addr := l.Addr().String()
	s := S3{"http://" + addr, "us-east-1", "test", "secretsecret", t.TempDir()}
	cmd := exec.Command(program, "--port", addr, "--access", s.AccessKey, "--secret", s.SecretKey, "--quiet", "posix", "--versioning-dir", t.TempDir(), s.Dir)
	var said bytes.Buffer
	cmd.Stdout, cmd.Stderr = &said, &said
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	process, err := machines.StartProcess(cmd)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := process.Kill(); err != nil {
			t.Error(err)
		} else if t.Failed() {
			t.Logf("the S3 server said: %s", said.String())
		}
	})
	err = machines.Wait{Every: 10 * time.Millisecond, While: process}.Until(t.Context(), "the S3 server listens", func() error {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			return err
		}
		return c.Close()
	})
	if err != nil {
		t.Fatal(err)
	}
	return s
}
