// Pack writes the archives that Kubernetes users install: OCI images and the Helm chart. It needs
// neither a container daemon nor Helm, and the same input gives the same bytes.
//
//	pack image -o FILE -name NAME:TAG -entrypoint PATH ARCH=DIR[,DIR]...
//	pack chart -o FILE -version VERSION DIR
//
// SOURCE_DATE_EPOCH sets an image's creation time.
package main

import (
	"errors"
	"fmt"
	"os"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "pack:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) > 0 {
		switch args[0] {
		case "image":
			return packImage(args[1:])
		case "chart":
			return packChart(args[1:])
		}
	}
	return errors.New(`the first argument must be "image" or "chart"`)
}
