// Package fifo implements a queue that reuses its memory. It leaves locking and limits to its users.
package fifo

// Queue is a first-in, first-out queue. The zero value is empty.
type Queue[T any] struct {
	items []T
	next  int
}

// Len returns the number of items.
func (q *Queue[T]) Len() int { return len(q.items) - q.next }

// Add appends an item.
func (q *Queue[T]) Add(item T) { q.items = append(q.items, item) }

// Take removes the oldest item, which must exist, and keeps no reference to it. It is amortized O(1).
func (q *Queue[T]) Take() T {
	var zero T
	item := q.items[q.next]
	q.items[q.next] = zero
	if q.next++; q.next*2 >= len(q.items) {
		n := copy(q.items, q.items[q.next:])
		clear(q.items[n:])
		q.items, q.next = q.items[:n], 0
	}
	return item
}
