package cli

import (
	"fmt"
	"sync"
	"testing"
)

func TestConcurrentSnapshotsAndBackupsAllSucceed(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.ok("volume", "create", "a", "b", "--size", "16M")
	n.writeTo("a", 1)
	n.writeTo("b", 2)
	n.ok("repo", "add", "nas", n.beside("repo"), "--hosts", "all", "--no-encrypt")
	for round := 0; round < 10 && !t.Failed(); round++ {
		var wg sync.WaitGroup
		for _, args := range [][]string{
			{"backup", "create", "a", "nas"},
			{"snapshot", "create", "a", "--name", fmt.Sprint("single-", round)},
			{"snapshot", "create", "a", "b", "--name", fmt.Sprint("first-", round)},
			{"snapshot", "create", "a", "b", "--name", fmt.Sprint("second-", round)},
		} {
			wg.Go(func() {
				if r := n.cairn(args...); r.status != exitOK {
					t.Errorf("cairn %v: %+v", args, r)
				}
			})
		}
		wg.Wait()
	}
}
