// This file starts the floor (chaos/bench/floor), the minimal server with three replicas.

package bench

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// floorProgram returns where `make bench` puts the floor.
func floorProgram(cairn string) string { return filepath.Join(filepath.Dir(cairn), "cairn-floor") }

// floorSide has one floor for each disk.
type floorSide struct {
	*exporters
	dir string
}

func startFloor(ctx context.Context, program, dir string, sizes []uint64) (*floorSide, error) {
	x, err := startExporters(ctx, "floor", dir, sizes, func(socket, raw string) []string { return []string{program, socket, raw} })
	return &floorSide{x, dir}, err
}

// pids includes the replica processes.
func (f *floorSide) pids() (pids []int, err error) {
	for disk := range f.programs {
		text, readErr := os.ReadFile(filepath.Join(f.dir, diskName(disk)+".pids"))
		err = errors.Join(err, readErr)
		for field := range strings.FieldsSeq(string(text)) {
			pid, parseErr := strconv.Atoi(field)
			pids, err = append(pids, pid), errors.Join(err, parseErr)
		}
	}
	return append(pids, pidsOf(f.programs)...), err
}
