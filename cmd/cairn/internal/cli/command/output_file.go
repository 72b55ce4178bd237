// This file keeps the output of a command from replacing an unrelated file.

package command

import (
	"errors"
	"fmt"
	"os"
	"regexp"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// CheckOutputFile refuses a file that has data, unless the command has written it before. The
// regular expression own matches the start of such a file.
func CheckOutputFile(file, own string) error {
	st, err := os.Stat(file)
	if errors.Is(err, os.ErrNotExist) || err == nil && st.Mode()&(os.ModeCharDevice|os.ModeNamedPipe) != 0 {
		return nil
	}
	start, err := linux.ReadStart(file, 64<<10)
	if err != nil {
		return fmt.Errorf("cannot check what %s holds, so name another file: %w", file, err)
	}
	if len(start) > 0 && !regexp.MustCompile(`\A(?:`+own+`)`).Match(start) {
		return status.Errorf(status.Exists, "%s already exists, and this command has not written it: name another file, or remove it", file)
	}
	return nil
}
