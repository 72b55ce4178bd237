package testenv

import (
	"bytes"
	"net"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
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
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = cmd.Wait() // it is killed
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have ended
		if <-ended; t.Failed() {
			t.Logf("the S3 server said: %s", said.String())
		}
	})
	for {
		if c, err := net.Dial("tcp", addr); err == nil {
			_ = c.Close() // nothing was sent
			return s
		}
		select {
		case <-ended:
			t.Fatal("the S3 server has ended")
		case <-time.After(10 * time.Millisecond):
		}
	}
}
