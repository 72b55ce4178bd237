package output

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"
	"unicode/utf8"
)

// This file prints lists as their items arrive. A cluster can have a million volumes, and a
// command's memory use must not depend on that number.

// widthRows is the number of rows that determine a table's column widths. Later rows can widen a
// column.
const widthRows = 10_000

// List prints a table or a JSON array, one item at a time.
type List struct {
	json   bool
	out    *bufio.Writer // remembers its first write error
	err    error         // first JSON encoding error
	count  int
	widths []int      // column widths so far, including the gaps
	rows   [][]string // buffered until the widths are known; nil afterwards
}

// List starts a list with the given column headings.
func (o *Flag) List(header ...string) *List {
	l := &List{json: o.JSON(), out: bufio.NewWriter(os.Stdout), rows: [][]string{}}
	if len(header) > 0 && !l.json {
		l.Add(nil, header...)
	}
	return l
}

// Add prints v if the format is JSON, and otherwise row.
func (l *List) Add(v any, row ...string) {
	if l.json {
		b, err := marshalResult(v, "  ")
		l.err = cmp.Or(l.err, err)
		begin := ",\n  "
		if l.count++; l.count == 1 {
			begin = "[\n  "
		}
		fmt.Fprintf(l.out, "%s%s", begin, Escape(string(b)))
		return
	}
	for i, cell := range row {
		row[i] = Cell(cell)
		if i == len(l.widths) {
			l.widths = append(l.widths, 0)
		}
		l.widths[i] = max(l.widths[i], utf8.RuneCountInString(row[i])+2)
	}
	if l.rows == nil {
		l.write(row)
	} else if l.rows = append(l.rows, row); len(l.rows) > widthRows {
		l.flushRows()
	}
}

// flushRows prints the buffered rows and stops buffering.
func (l *List) flushRows() {
	for _, r := range l.rows {
		l.write(r)
	}
	l.rows = nil
}

func (l *List) write(row []string) {
	for i, cell := range row {
		end := "\n"
		if i < len(row)-1 {
			end = strings.Repeat(" ", l.widths[i]-utf8.RuneCountInString(cell))
		}
		fmt.Fprint(l.out, cell, end)
	}
}

// End finishes the list. If err is not nil, End returns it and prints nothing more.
func (l *List) End(err error) error {
	if err != nil {
		return err
	}
	switch {
	case !l.json:
		l.flushRows()
	case l.count == 0:
		outcome.printed = true
		fmt.Fprintln(l.out, "[]")
	default:
		fmt.Fprintln(l.out, "\n]")
	}
	return errors.Join(l.err, l.out.Flush())
}
