// Package together runs a function concurrently for each element of a slice and collects the
// errors. Concurrency is unlimited, so it suits only short lists, such as the hosts of a cluster on
// one machine.
package together

import (
	"errors"
	"sync"
)

// Do calls f concurrently for each element, waits for all calls, and joins their errors in the
// order of the elements.
func Do[T any](things []T, f func(T) error) error {
	errs := make([]error, len(things))
	var wg sync.WaitGroup
	for i, t := range things {
		wg.Go(func() { errs[i] = f(t) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
