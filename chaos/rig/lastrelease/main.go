// Command lastrelease prints the path of the latest release's binary, for `make bench`.
//
// It leaves building and caching that binary to chaos/rig/release.
package main

import (
	"fmt"
	"os"

	"github.com/cairnstore/cairn/chaos/rig/release"
)

func main() {
	program, err := release.Latest.Program()
	if err != nil {
		fmt.Fprintln(os.Stderr, "cannot build the latest release:", err)
		os.Exit(1)
	}
	fmt.Println(program)
}
