package main

import (
	"context"
	"log"
	"sync"
	"time"
)

// queue runs a function for names: once at a time for each name, and after a failure again with a delay
// that doubles.
type queue struct {
	ctx         context.Context
	work        func(ctx context.Context, name string) error
	first, last time.Duration // the shortest and the longest delay
	workers     chan struct{} // one element for each idle worker

	mu   sync.Mutex
	jobs map[string]*job
}

type job struct {
	wanted, running bool
	delay           time.Duration
	retry           *time.Timer
}

// start lets n workers begin.
func (q *queue) start(n int) {
	for range n {
		q.workers <- struct{}{}
	}
}

func (q *queue) add(name string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	j := q.jobs[name]
	if j == nil {
		j = &job{}
		q.jobs[name] = j
	}
	if j.wanted = true; !j.running {
		j.running = true
		go q.run(name, j)
	}
}

func (q *queue) run(name string, j *job) {
	for again := true; again && q.ctx.Err() == nil; {
		select {
		case <-q.workers:
		case <-q.ctx.Done():
			return
		}
		q.mu.Lock()
		j.wanted = false
		q.mu.Unlock()
		err := q.work(q.ctx, name)
		q.workers <- struct{}{}
		again = q.finish(name, j, err)
	}
}

// finish schedules a retry after an error, and reports whether the name was added meanwhile.
func (q *queue) finish(name string, j *job, err error) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if j.retry != nil {
		j.retry.Stop()
	}
	if err != nil {
		j.delay = min(max(2*j.delay, q.first), q.last)
		j.retry = time.AfterFunc(j.delay, func() { q.add(name) })
		log.Printf("%s: %v; next try in %v", name, err, j.delay)
	} else if j.delay = 0; !j.wanted {
		delete(q.jobs, name)
	}
	j.running = j.wanted
	return j.wanted
}
