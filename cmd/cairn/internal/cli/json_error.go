// This file reports errors to scripts.

package cli

import (
	"encoding/json"
	"fmt"
	"io"

	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/proto/status"
)

// ReportJSON writes err to w as one line of JSON, in the form of the API, if the command line has -o json.
// Call it with standard error before Report: scripts rely on standard output having only results, and on
// the last line of standard error being the message.
func ReportJSON(w io.Writer, args []string, err error) {
	if exit, ok := err.(command.ExitError); ok {
		err = exit.Err
	}
	if err == nil || !asksForJSON(args) {
		return
	}
	text, _ := json.Marshal(map[string]any{"error": map[string]string{"kind": status.Of(err).String(), "text": status.Plain(err)}}) // strings cannot fail
	fmt.Fprintln(w, output.Escape(string(text)))
}

// asksForJSON reads the arguments itself, because the command's own parser stops at the first mistake.
func asksForJSON(args []string) bool {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.ParseErrorsAllowlist.UnknownFlags = true
	format := flags.StringP("output", "o", "", "")
	return flags.Parse(args) == nil && *format == "json"
}
