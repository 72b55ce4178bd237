package machine

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"io"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/internal/linux"
)

// The test takes QEMU's place. The first owner fails, as when the volume is unavailable or the host process ends.
func TestTPMRespondsOnlyOnceItsChangeIsSaved(t *testing.T) {
	testenv.Programs(t, "swtpm")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, err := os.MkdirTemp("", "tpm") // short enough for a socket
	must(err)
	defer func() { must(os.RemoveAll(dir)) }()
	rec, f := &record{Spec: Spec{Name: "vm", Disks: []Disk{{Kind: TPM}}, RelayTPM: true}}, filesOf(dir, "vm")
	rec.BootID, err = linux.BootID()
	must(errors.Join(err, os.Mkdir(f.dir, 0o700)))
	control, err := startTPM(rec, f, os.Stderr)
	must(err)
	commands, theirs, err := socketPair()
	must(err)
	defer func() { must(errors.Join(rec.endTPM(f), control.Close(), commands.Close(), theirs.Close())) }()
	send := func(to *os.File, text string, rights []byte) {
		b, err := hex.DecodeString(text)
		must(errors.Join(err, unix.Sendmsg(int(to.Fd()), b, rights, nil, 0)))
	}
	succeeds := func(from *os.File, size int) {
		t.Helper()
		b := make([]byte, 4096)
		n, err := io.ReadAtLeast(from, b, size)
		if must(err); !bytes.Equal(b[size-4:size], []byte{0, 0, 0, 0}) {
			t.Fatalf("the TPM responds %x", b[:n])
		}
	}
	send(control, "00000010", unix.UnixRights(int(theirs.Fd()))) // CMD_SET_DATAFD
	succeeds(control, 4)
	send(control, "0000000200000000", nil) // CMD_INIT
	succeeds(control, 4)

	m, unavailable := &Machine{files: f}, errors.New("unavailable")
	change := func(command, want string) {
		t.Helper()
		send(commands, command, nil)
		for _, result := range []error{unavailable, nil} {
			ctx, cancel := context.WithCancel(t.Context())
			asked, ended := make(chan []byte, 1), make(chan error)
			go func() {
				ended <- m.ServeTPM(ctx, func() error {
					if _, _, err := unix.Recvfrom(int(commands.Fd()), []byte{0}, unix.MSG_PEEK|unix.MSG_DONTWAIT); !errors.Is(err, unix.EAGAIN) {
						t.Errorf("the response has not waited: %v", err)
					}
					state, err := m.TPMState()
					asked <- state
					return errors.Join(err, result)
				})
			}()
			if result == nil {
				succeeds(commands, 10)
				cancel()
			}
			err := <-ended
			if cancel(); len(asked) == 0 || !bytes.Contains(<-asked, []byte(want)) {
				t.Fatalf("the change was not saved: %v", err)
			}
		}
	}
	change("80010000000c000001440000", "") // TPM2_Startup
	// TPM2_NV_DefineSpace, with a password
	change("8002000000330000012a40000001000000094000000900000000000006"+hex.EncodeToString([]byte("secret"))+"000e01000001000b0006000600000008", "secret")
	send(commands, "80010000000c0000017b0008", nil) // TPM2_GetRandom changes nothing, so it needs no owner
	succeeds(commands, 10)
}
