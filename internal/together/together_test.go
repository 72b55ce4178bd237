package together

import (
	"errors"
	"sync"
	"testing"
)

// All calls run concurrently, and every error is returned.
func TestDoRunsConcurrently(t *testing.T) {
	var all sync.WaitGroup
	all.Add(3)
	odd := errors.New("odd")
	err := Do([]int{1, 2, 3}, func(n int) error {
		all.Done()
		all.Wait() // ends only if the others have begun
		if n%2 == 1 {
			return odd
		}
		return nil
	})
	if err == nil || err.Error() != "odd\nodd" || !errors.Is(err, odd) {
		t.Errorf("%v", err)
	}
}
