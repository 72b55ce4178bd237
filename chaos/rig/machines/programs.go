// This file runs the system's programs.

package machines

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
)

// Run runs a program and returns its trimmed standard output. An error quotes what it printed.
func Run(ctx context.Context, program string, args ...string) (string, error) {
	return output(exec.CommandContext(ctx, program, args...))
}

func output(cmd *exec.Cmd) (string, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%v: %w: %s", cmd, err, strings.TrimSpace(string(out)+stderr.String()))
	}
	return strings.TrimSpace(string(out)), nil
}

// CopyTree copies a file or a directory, and preserves its holes.
func CopyTree(ctx context.Context, from, to string) error {
	_, err := Run(ctx, "cp", "--archive", "--sparse=always", from, to)
	return err
}

// NftProgram returns the program nft. An ordinary user's path lacks its directory.
func NftProgram() string {
	if path, err := exec.LookPath("/usr/sbin/nft"); err == nil {
		return path
	}
	return "nft"
}

// Nft applies nftables rules in the network namespace of the calling thread.
func Nft(rules string) error {
	cmd := exec.Command(NftProgram(), "-f", "-")
	cmd.Stdin = strings.NewReader(rules)
	_, err := output(cmd)
	return err
}
