// Package output prints the results of commands to standard output, as a table or as JSON. It owns
// the -o flag and the table layout; each command decides the contents.
package output

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
)

// Flag is the -o flag of a command.
type Flag struct{ format string }

// On adds the flag to c and returns c. The root command rejects unknown formats before c runs.
func (o *Flag) On(c *cobra.Command) *cobra.Command {
	c.Flags().StringVarP(&o.format, "output", "o", "table", "output format: table or json")
	return c
}

// Of returns the value of the flag of c. A command without the flag prints tables.
func Of(c *cobra.Command) *Flag {
	if f := c.Flags().Lookup("output"); f != nil {
		return &Flag{f.Value.String()}
	}
	return &Flag{}
}

// JSON reports whether the user requested JSON.
func (o *Flag) JSON() bool { return o.format == "json" }

// Progress returns where a command prints what it is doing: standard output, unless that is reserved
// for JSON.
func (o *Flag) Progress() io.Writer {
	if o.JSON() {
		return os.Stderr
	}
	return os.Stdout
}

// Show prints rows as a table, or v as JSON.
func (o *Flag) Show(v any, header []string, rows [][]string) error {
	if o.JSON() {
		return printJSON(marshalResult(v, ""))
	}
	return Table(header, rows)
}

// Result prints v if the format is JSON. Otherwise it prints line, unless line is empty.
func (o *Flag) Result(v any, line string) error {
	if o.JSON() {
		return o.Show(v, nil, nil)
	}
	if line == "" {
		return nil
	}
	_, err := fmt.Println(Escape(line))
	return err
}

// Token prints a token alone on a line, or as a JSON object.
func (o *Flag) Token(token string) error { return o.Result(map[string]string{"token": token}, token) }

// Table prints rows in aligned columns.
func Table(header []string, rows [][]string) error {
	l := (&Flag{}).List(header...)
	for _, r := range rows {
		l.Add(nil, r...)
	}
	return l.End(nil)
}

// Cell quotes text that contains control characters, so that it cannot break the table's layout.
func Cell(text string) string {
	if strings.ContainsFunc(text, isControl) || !utf8.ValidString(text) {
		return strconv.Quote(text)
	}
	return text
}
