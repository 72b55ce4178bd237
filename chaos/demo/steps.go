// This file contains the demo's steps.

package demo

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/guest"
)

const (
	guestWait   = 90 * time.Second // timeout for one guest command or step
	catchUpWait = 60 * time.Second
	pollEvery   = 50 * time.Millisecond
	writerFor   = 300 // seconds the guest's writer runs at most
)

func (d *demo) prepare(ctx context.Context) (string, error) {
	img, err := guest.Ensure(ctx, guest.Config{Progress: func(what string) { d.say("            %s", what) }})
	d.img = img
	return img.Release, err
}

func (d *demo) start(ctx context.Context) (string, error) {
	var err error
	d.c, err = cluster.Start(ctx, cluster.Config{Bin: d.cfg.Bin, Dir: filepath.Join(d.dir, "c"), Hosts: 3})
	if err != nil {
		return "", err
	}
	leader, err := d.c.MetaLeader()
	return "metadata leader: " + leader, err
}

// volumes builds and imports a file-system image, and creates the guest's disk.
func (d *demo) volumes(ctx context.Context) (string, error) {
	img, files := filepath.Join(d.dir, "seed.img"), filepath.Join(d.dir, "files")
	if err := os.Mkdir(files, 0o755); err != nil {
		return "", err
	}
	bin, err := os.ReadFile(d.cfg.Bin)
	if err != nil {
		return "", err
	}
	for i := range 4 { // real files of different sizes
		part := bin[i*len(bin)/8 : (i+1)*len(bin)/8+i*1000]
		if err := os.WriteFile(filepath.Join(files, fmt.Sprintf("part-%d.bin", i)), part, 0o644); err != nil {
			return "", err
		}
	}
	out, err := exec.CommandContext(ctx, "mkfs.ext4", "-q", "-d", files, img, "64M").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("mkfs.ext4: %w: %s", err, out)
	}
	cmd := d.c.Command(ctx, "volume", "import", seedName, img)
	cmd.Stderr = os.Stderr // its progress bar
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("volume import: %w", err)
	}
	if _, err := d.c.Cairn(ctx, "volume", "create", diskName, "--size", "8G", "--replicas", "3"); err != nil {
		return "", err
	}
	v, err := d.c.ShowVolume(ctx, diskName)
	return fmt.Sprintf("%s: 8 GiB, %d bytes allocated", diskName, v.AllocatedBytes), err
}

// boot defines the VM, starts it on host-1 and waits for its shell.
func (d *demo) boot(ctx context.Context) (string, error) {
	_, err := d.c.Cairn(ctx, append([]string{"vm", "create", vmName, "--volume", diskName, "--disk", seedName}, d.img.CreateFlags(guest.MemoryBytes)...)...)
	if err != nil {
		return "", err
	}
	return d.startOn(ctx, "host-1")
}

func (d *demo) startOn(ctx context.Context, host string) (string, error) {
	if _, err := d.c.Cairn(ctx, "vm", "start", vmName, "--host", host); err != nil {
		return "", err
	}
	vm, err := d.c.ShowVM(ctx, vmName)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, guestWait)
	defer cancel()
	if err := d.con.Connect(ctx, vm.Console); err != nil {
		return "", fmt.Errorf("cannot connect to the guest's console: %w", err)
	}
	return "accelerator " + vm.Accel, nil
}

func (d *demo) fill(ctx context.Context) (string, error) {
	for _, c := range []string{
		"mkfs.ext4 -q -E nodiscard /dev/vda",
		"mkdir -p /mnt /seed && mount -t ext4 /dev/vda /mnt && mount -t ext4 -o ro /dev/vdb /seed",
		"cp /seed/*.bin /mnt/ && cat /seed/*.bin > /mnt/all.bin",
		"sync && cd /mnt && sha256sum *.bin > sums && sync",
	} {
		if _, err := d.inGuest(ctx, c); err != nil {
			return "", err
		}
	}
	size, err := d.inGuest(ctx, "du -sm /mnt | cut -f1")
	if err != nil {
		return "", err
	}
	n, err := d.inGuest(ctx, "wc -l < /mnt/sums")
	return fmt.Sprintf("%s files, %s MiB, synced and checksummed", n, size), err
}

// startWriter starts a loop in the guest that writes, fsyncs and counts.
func (d *demo) startWriter(ctx context.Context) error {
	_, err := d.inGuest(ctx, fmt.Sprintf(`rm -f /tmp/stop /tmp/bad; echo 0 > /tmp/count
(i=0; while [ ! -e /tmp/stop ] && [ $i -lt %d ]; do
  i=$((i+1)); dd if=/dev/urandom of=/mnt/w$((i%%8)) bs=64k count=4 conv=fsync 2>/tmp/dd || { cat /tmp/dd > /tmp/bad; break; }
  echo $i > /tmp/count
done; echo done > /tmp/writer) >/dev/null 2>&1 &`, writerFor*100))
	return err
}

// writes waits until the guest has completed n more writes without an error.
func (d *demo) writes(ctx context.Context, n int) error {
	first := -1
	return d.until(ctx, fmt.Sprintf("the guest has completed %d more writes", n), func() (bool, error) {
		out, err := d.inGuest(ctx, "cat /tmp/count; cat /tmp/bad 2>/dev/null; dmesg | grep -i 'i/o error' | head -1; true")
		if err != nil {
			return false, err
		}
		count, rest, _ := strings.Cut(out, "\n")
		if strings.TrimSpace(rest) != "" {
			return false, fmt.Errorf("the guest saw an error: %s", rest)
		}
		i, err := strconv.Atoi(count)
		if err != nil {
			return false, nil // the file was being written
		}
		if first < 0 {
			first = i
		}
		return i >= first+n, nil
	})
}

func (d *demo) killPeer(ctx context.Context) (string, error) {
	if err := d.startWriter(ctx); err != nil {
		return "", err
	}
	if err := d.writes(ctx, 3); err != nil {
		return "", err
	}
	if err := d.c.Hold("host-2"); err != nil {
		return "", err
	}
	if err := d.c.Kill("host-2"); err != nil {
		return "", err
	}
	if err := d.until(ctx, "host-2 is out of sync", func() (bool, error) {
		m, err := d.member(ctx, "host-2")
		return err == nil && !m.InSync, nil
	}); err != nil {
		return "", err
	}
	if err := d.writes(ctx, 3); err != nil {
		return "", err
	}
	v, err := d.c.ShowVolume(ctx, diskName)
	return fmt.Sprintf("no error in the guest; longest write stall %.0f ms", float64(v.MaxWriteStallUs)/1000), err
}

func (d *demo) killOwn(ctx context.Context) (string, error) {
	old, err := d.c.Pid("host-1")
	if err != nil {
		return "", err
	}
	began := time.Now()
	if err := d.c.Kill("host-1"); err != nil {
		return "", err
	}
	if err := d.until(ctx, "host-1 serves the volume again", func() (bool, error) {
		if pid, err := d.c.Pid("host-1"); err != nil || pid == old {
			return false, nil
		}
		v, err := d.c.ShowVolume(ctx, diskName)
		return err == nil && v.URI != "" && strings.HasPrefix(v.State, "attached"), nil
	}); err != nil {
		return "", err
	}
	back := time.Since(began)
	if err := d.writes(ctx, 3); err != nil {
		return "", err
	}
	if _, err := d.inGuest(ctx, "touch /tmp/stop"); err != nil {
		return "", err
	}
	return fmt.Sprintf("no error in the guest; the volume was available again after %.0f ms", float64(back.Milliseconds())),
		d.until(ctx, "the guest's writer has finished", func() (bool, error) {
			out, err := d.inGuest(ctx, "ls /tmp")
			return strings.Contains(out, "writer"), err
		})
}

func (d *demo) grow(ctx context.Context) (string, error) {
	if _, err := d.c.Cairn(ctx, "volume", "resize", diskName, "--size", "12G"); err != nil {
		return "", err
	}
	if err := d.until(ctx, "the guest sees 12 GiB", func() (bool, error) {
		out, err := d.inGuest(ctx, "cat /sys/block/vda/size")
		return out == strconv.Itoa(12<<30/512), err
	}); err != nil {
		return "", err
	}
	if _, err := d.inGuest(ctx, "resize2fs /dev/vda"); err != nil {
		return "", err
	}
	return d.inGuest(ctx, "df -h /mnt | tail -1 | awk '{print \"file system: \" $2}'")
}

func (d *demo) move(ctx context.Context) (string, error) {
	if _, err := d.inGuest(ctx, "cd / && umount /mnt && umount /seed"); err != nil {
		return "", err
	}
	if _, err := d.stop(ctx); err != nil {
		return "", err
	}
	if _, err := d.startOn(ctx, "host-3"); err != nil {
		return "", err
	}
	out, err := d.inGuest(ctx, "mkdir -p /mnt && mount -t ext4 -o nodiscard /dev/vda /mnt && cd /mnt && sha256sum -c sums")
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%d of %d files verified", strings.Count(out, ": OK"), strings.Count(out, "\n")+1), nil
}

func (d *demo) rejoin(ctx context.Context) (string, error) {
	if err := d.c.Release("host-2"); err != nil {
		return "", err
	}
	wait, cancel := context.WithTimeout(ctx, catchUpWait)
	defer cancel()
	err := d.until(wait, "host-2 is in sync", func() (bool, error) {
		m, err := d.member(ctx, "host-2")
		return err == nil && m.InSync && m.State == "in-sync", nil
	})
	if err != nil {
		return "", err
	}
	m, err := d.member(ctx, "host-2")
	return fmt.Sprintf("in sync; %.1f MiB sent", float64(m.JoinedBytes)/(1<<20)), err
}

// trim shows that every server frees the trimmed space.
func (d *demo) trim(ctx context.Context) (string, error) {
	if _, err := d.inGuest(ctx, "dd if=/dev/urandom of=/mnt/big bs=1M count=192 2>/dev/null && sync"); err != nil {
		return "", err
	}
	before, err := d.physical()
	if err != nil {
		return "", err
	}
	if _, err := d.inGuest(ctx, "rm /mnt/big /mnt/w* && sync && fstrim /mnt && sync"); err != nil {
		return "", err
	}
	var after map[string]int64
	err = d.until(ctx, "disk usage has fallen", func() (bool, error) {
		if after, err = d.physical(); err != nil {
			return false, err
		}
		for host, n := range before {
			if after[host] > n-100<<20 {
				return false, nil
			}
		}
		return true, nil
	})
	var parts []string
	for _, host := range []string{"host-1", "host-2", "host-3"} {
		parts = append(parts, fmt.Sprintf("%s %d → %d MiB", host, before[host]>>20, after[host]>>20))
	}
	return strings.Join(parts, ", "), err
}

// server is one host's space usage: provisioned, stored and allocated on disk.
type server struct {
	Host                    string
	Logical, Live, Physical int64 // bytes
}

// servers returns each host's usage. A volume's size counts on every host that has a replica.
func (d *demo) servers(ctx context.Context) ([]server, error) {
	volumes, err := d.c.Volumes(ctx)
	if err != nil {
		return nil, err
	}
	var stores []struct {
		Host string `json:"host"`
		Live int64  `json:"liveBytes"`
	}
	if err := d.c.Query(ctx, &stores, "store", "ls"); err != nil {
		return nil, err
	}
	physical, err := d.physical()
	if err != nil {
		return nil, err
	}
	var out []server
	for _, st := range stores {
		sv := server{Host: st.Host, Live: st.Live, Physical: physical[st.Host]}
		for _, v := range volumes {
			for _, m := range v.Members {
				if m.Host == st.Host {
					sv.Logical += int64(v.SizeBytes)
				}
			}
		}
		out = append(out, sv)
	}
	return out, nil
}

// physical returns the disk usage of each host's store file.
func (d *demo) physical() (map[string]int64, error) {
	out := map[string]int64{}
	for _, host := range d.c.Names("host") {
		fi, err := os.Stat(filepath.Join(d.c.Dir(), host, "store-1"))
		if err != nil {
			return nil, err
		}
		out[host] = fi.Sys().(*syscall.Stat_t).Blocks * 512
	}
	return out, nil
}

func (d *demo) stop(ctx context.Context) (string, error) {
	if err := d.con.Close(); err != nil {
		return "", err
	}
	_, err := d.c.Cairn(ctx, "vm", "stop", vmName)
	return "its volumes are flushed and detached", err
}

func (d *demo) member(ctx context.Context, host string) (cluster.Member, error) {
	v, err := d.c.ShowVolume(ctx, diskName)
	for _, m := range v.Members {
		if m.Host == host {
			return m, err
		}
	}
	return cluster.Member{}, fmt.Errorf("volume %s has no replica on %s (%w)", diskName, host, err)
}

// until polls ok until it returns true or an error.
func (d *demo) until(ctx context.Context, what string, ok func() (bool, error)) error {
	return cluster.Poll(ctx, pollEvery, guestWait, what, ok)
}
