package testkit

import (
	"encoding/hex"
	"fmt"
	"strings"
)

// TPM 2.0 commands for an index of four bytes in non-volatile memory, with the owner's empty password.
const (
	tpmPassword = "00000009" + "40000009" + "0000" + "00" + "0000"
	TPMDefine   = "0000012a" + "40000001" + tpmPassword + "0000" + "000e" + "01500000" + "000b" + "00020002" + "0000" + "0004"
	tpmWrite    = "00000137" + "40000001" + "01500000" + tpmPassword + "0004%x" + "0000"
	tpmRead     = "0000014e" + "40000001" + "01500000" + tpmPassword + "0004" + "0000"
)

// TPM sends a command to the guest's TPM, and returns the reply after its header.
func (g *Guest) TPM(command string) string {
	g.T.Helper()
	var escaped strings.Builder
	for command = fmt.Sprintf("8002%08x%s", 6+len(command)/2, command); command != ""; command = command[2:] {
		escaped.WriteString(`\x` + command[:2])
	}
	out := g.Sh("printf '"+escaped.String()+"' >/ask", "(exec 3<>/dev/tpm0; dd if=/ask bs=4096 >&3; dd bs=4096 count=1 <&3) 2>/dev/null | od -An -v -tx1")
	reply, err := hex.DecodeString(strings.Join(strings.Fields(out), ""))
	if err != nil || len(reply) < 10 || string(reply[6:10]) != "\x00\x00\x00\x00" {
		g.T.Fatalf("the TPM replies %q, %v", out, err)
	}
	return string(reply[10:])
}

// Store puts a word of four letters into the guest's TPM, and into a file that it does not sync.
func (g *Guest) Store(word string) {
	g.T.Helper()
	g.Sh("echo " + word + " >/mnt/word")
	g.TPM(fmt.Sprintf(tpmWrite, word))
}

// WantStored requires a guest that has just booted to have a word in its TPM and in its file.
func (g *Guest) WantStored(word string) {
	g.T.Helper()
	if file, tpm := g.Sh("mount /dev/vda /mnt", "cat /mnt/word"), g.TPM(tpmRead); file != word || !strings.Contains(tpm, word) {
		g.T.Errorf("VM %s has %q on its disk and %q in its TPM, not %s", g.Name, file, tpm, word)
	}
}
