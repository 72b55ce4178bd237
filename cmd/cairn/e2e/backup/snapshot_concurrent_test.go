package backup_test

import (
	"fmt"
	"sync"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestConcurrentSnapshotsAndBackupsAllSucceed(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "a", "b", "--size", "16M")
	n.WriteTo("a", 1)
	n.WriteTo("b", 2)
	n.OK("repo", "add", "nas", n.Beside("repo"), "--hosts", "all", "--no-encrypt")
	for round := 0; round < 10 && !t.Failed(); round++ {
		var wg sync.WaitGroup
		for _, args := range [][]string{
			{"backup", "create", "a", "nas"},
			{"snapshot", "create", "a", "--name", fmt.Sprint("single-", round)},
			{"snapshot", "create", "a", "b", "--name", fmt.Sprint("first-", round)},
			{"snapshot", "create", "a", "b", "--name", fmt.Sprint("second-", round)},
		} {
			wg.Go(func() {
				if r := n.Cairn(args...); r.Status != testkit.ExitOK {
					t.Errorf("cairn %v: %+v", args, r)
				}
			})
		}
		wg.Wait()
	}
}
