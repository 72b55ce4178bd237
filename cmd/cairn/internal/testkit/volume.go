package testkit

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
)

// WriteTo attaches a volume on host-1 and fills its first 64 KiB with val.
func (c *Cluster) WriteTo(volume string, val byte) (uri string) {
	c.T.Helper()
	uri = c.OK("volume", "attach", volume, "--host", "host-1")
	Tool(c.T, "qemu-io", "-f", "raw", uri, "-c", fmt.Sprintf("write -P %d 0 64k", val), "-c", "flush")
	return uri
}

// Image exports a volume or snapshot and returns its contents.
func (c *Cluster) Image(name string) []byte {
	c.T.Helper()
	f := c.Beside("image")
	c.OK("volume", "export", name, f, "--no-encrypt")
	b, err := os.ReadFile(f)
	if err != nil {
		c.T.Fatal(err)
	}
	if err := os.Remove(f); err != nil {
		c.T.Fatal(err)
	}
	return b
}

// InSync waits until all replicas of a volume are in sync.
func (c *Cluster) InSync(name string) {
	c.T.Helper()
	Until(c.T, "all replicas of "+name+" are in sync", func() bool {
		r := c.Cairn("volume", "show", name, "-o", "json")
		if r.Status != 0 {
			return false
		}
		v := Decode[health.Volume](c.T, r.Out)
		ok := len(v.Members) == int(v.Replicas)
		for _, m := range v.Members {
			ok = ok && m.State == "in-sync"
		}
		return ok
	})
}

// Volumes returns the sorted names of all volumes.
func (c *Cluster) Volumes() string {
	c.T.Helper()
	names := []string{}
	for _, v := range Decode[[]health.Volume](c.T, c.OK("volume", "ls", "-o", "json")) {
		names = append(names, v.Name)
	}
	slices.Sort(names)
	return fmt.Sprint(names)
}

// GoldenImage imports an image with 1 MiB of data and a hole.
func (c *Cluster) GoldenImage(name string) []byte {
	c.T.Helper()
	img := make([]byte, 8<<20)
	if _, err := rand.NewChaCha8([32]byte{20}).Read(img[:1<<20]); err != nil {
		c.T.Fatal(err)
	}
	file := c.Beside(name + ".raw")
	if err := os.WriteFile(file, img, 0o600); err != nil {
		c.T.Fatal(err)
	}
	c.OK("image", "import", name, file, "--sha256", fmt.Sprintf("%x", sha256.Sum256(img)))
	return img
}
