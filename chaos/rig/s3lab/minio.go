package s3lab

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/cairnstore/cairn/chaos/rig/machines"
)

// Bucket is the bucket that a new Server has. It has no versions.
const Bucket = "disks"

const startWait = 2 * time.Minute

// Server is a MinIO server behind a Proxy.
type Server struct {
	*Proxy
	Region, AccessKey, SecretKey string

	process *machines.Process
}

// StartMinIO runs program with its files in dir. The caller must close the server.
func StartMinIO(ctx context.Context, program, dir string) (*Server, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	addr := l.Addr().String()
	s := &Server{Region: "us-east-1", AccessKey: "test", SecretKey: rand.Text()}
	c, err := minio.New(addr, &minio.Options{Creds: credentials.NewStaticV4(s.AccessKey, s.SecretKey, ""), Region: s.Region, MaxRetries: 1})
	if err = errors.Join(err, l.Close()); err != nil {
		return nil, err
	}
	var said bytes.Buffer
	cmd := exec.Command(program, "server", "--quiet", "--address", addr, filepath.Join(dir, "objects"))
	cmd.Env = []string{"HOME=" + dir, "MINIO_ROOT_USER=" + s.AccessKey, "MINIO_ROOT_PASSWORD=" + s.SecretKey, "MINIO_BROWSER=off", "MINIO_UPDATE=off"}
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = &said, &said, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if s.process, err = machines.StartProcess(cmd); err != nil {
		return nil, fmt.Errorf("cannot start MinIO: %w; install it, for example as minio-server from conda-forge", err)
	}
	ctx, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	err = machines.Wait{Every: 20 * time.Millisecond, While: s.process}.Retry(ctx, func() error { return c.MakeBucket(ctx, Bucket, minio.MakeBucketOptions{}) })
	if err == nil {
		s.Proxy, err = StartProxy("http://" + addr)
	}
	if err != nil {
		return nil, fmt.Errorf("MinIO has not started: %w: %s", errors.Join(err, s.process.Kill()), &said)
	}
	return s, nil
}

// Env returns the variables that point an S3 client at the proxy, as NAME=VALUE.
func (s *Server) Env() []string {
	return []string{"AWS_ENDPOINT_URL_S3=" + s.URL, "AWS_REGION=" + s.Region, "AWS_DEFAULT_REGION=" + s.Region,
		"AWS_ACCESS_KEY_ID=" + s.AccessKey, "AWS_SECRET_ACCESS_KEY=" + s.SecretKey, "AWS_SESSION_TOKEN="}
}

// Close ends the proxy and the server.
func (s *Server) Close() error { return errors.Join(s.Proxy.Close(), s.process.Kill()) }
