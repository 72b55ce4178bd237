// This file keeps raft's pipelined replication from blocking permanently.
//
// Raft stops taking a pipeline's responses after the first failure, but may send two more requests before
// it notices. The transport does not accept the second until the response to the first has been taken. The
// follower would never get another entry from this leader, and the node could not shut down.

package server

import (
	"sync"

	"github.com/hashicorp/raft"
)

// untakenResponses is how many responses may wait for raft. After each request, it notices the failure with
// a probability of at least one in four.
const untakenResponses = 256

// bufferedPipeline takes the responses of a pipeline, whether or not raft does.
type bufferedPipeline struct {
	raft.AppendPipeline
	responses chan raft.AppendFuture
	stop      func()
}

func buffered(inner raft.AppendPipeline) raft.AppendPipeline {
	closed := make(chan struct{})
	p := &bufferedPipeline{inner, make(chan raft.AppendFuture, untakenResponses), sync.OnceFunc(func() { close(closed) })}
	go func() {
		for {
			select {
			case f := <-inner.Consumer():
				select {
				case p.responses <- f:
				case <-closed:
					return
				}
			case <-closed:
				return
			}
		}
	}()
	return p
}

// Consumer implements raft.AppendPipeline.
func (p *bufferedPipeline) Consumer() <-chan raft.AppendFuture { return p.responses }

// Close implements raft.AppendPipeline.
func (p *bufferedPipeline) Close() error {
	p.stop()
	return p.AppendPipeline.Close()
}
