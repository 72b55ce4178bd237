// This file warns about world-readable secrets, and reads join tokens from files.

package config

import (
	"fmt"
	"os"
	"strings"

	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// othersRead is the mode bit that makes a file world-readable.
const othersRead = 0o004

// exposed returns a warning if a file that has the named secrets is world-readable, and nil otherwise.
func exposed(path string, has ...string) []string {
	st, err := os.Stat(path)
	if len(has) == 0 || err != nil || st.Mode()&othersRead == 0 {
		return nil
	}
	return []string{fmt.Sprintf("every user of this machine can read %s, which contains %s: run `chmod o-r %s`", path, strings.Join(has, " and "), ids.ShellWord(path))}
}

// tokenOf returns the join token, reading it from its own file if one is set.
func tokenOf(token, file string) (string, error) {
	switch {
	case file == "":
		return token, nil
	case token != "":
		return "", status.Errorf(status.Invalid, "join_token and join_token_file are both set: use only one")
	}
	b, err := text.ReadFile(file)
	if os.IsNotExist(err) { // it is needed only once, and may have been deleted
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("join_token_file: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}
