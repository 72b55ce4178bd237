package storm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/nbd"
)

const (
	commandVolumes = 3 // volumes whose tags are changed
	commandClients = 2
	commandWait    = time.Minute // per command, including all retries
)

// commands runs the metadata load through the command line. The tag of each of a few volumes is a
// register that clients write and read. Failed commands are retried until they succeed.
type commands struct {
	r       *rig
	prefix  string // of the volume names
	history *check.History
	done    atomic.Int64
}

func newCommands(r *rig, round int) *commands {
	return &commands{r: r, prefix: fmt.Sprintf("%stagged-%d-", r.prefix, round), history: check.NewHistory()}
}

// run issues commands until ctx ends. It then checks that each of its volumes exists exactly once
// and can be removed.
func (c *commands) run(ctx context.Context, seed uint64) error {
	rest := context.WithoutCancel(ctx) // let started commands finish
	for i := range commandVolumes {
		if _, err := c.ask(rest, "volume", "create", c.name(i), "--size", "64M"); err != nil {
			return err
		}
	}
	var wg sync.WaitGroup
	errs := make([]error, commandClients)
	for w := range commandClients {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(seed, uint64(1000+w)))
			for n := 1; ctx.Err() == nil && errs[w] == nil; n++ {
				errs[w] = c.one(rest, w, n, rng)
				_ = linux.Sleep(ctx, time.Duration(rng.IntN(200))*time.Millisecond)
			}
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return c.end(rest)
}

func (c *commands) name(i int) string { return c.prefix + strconv.Itoa(i) }

// one writes or reads one tag, or creates and removes a volume, which would reveal a command
// applied twice.
func (c *commands) one(ctx context.Context, client, n int, rng *rand.Rand) error {
	if rng.IntN(3) == 0 {
		name := fmt.Sprintf("%s%d-%d", c.prefix, client, n)
		_, err := c.ask(ctx, "volume", "create", name, "--size", "64M")
		if err == nil {
			_, err = c.ask(ctx, "volume", "rm", name, "--now")
		}
		return err
	}
	i := rng.IntN(commandVolumes)
	op := check.Op{Client: client, Block: uint64(i), InvokeNs: c.history.NowNs()}
	if rng.IntN(2) == 0 {
		op.Kind, op.Value = check.Write, check.Value(client+1)<<check.ValueClientShift|check.Value(n)
		again, err := c.ask(ctx, "volume", "set", c.name(i), "--tag", "n="+strconv.FormatUint(uint64(op.Value), 10))
		if err != nil {
			return err
		}
		op.Resent = again
	} else {
		v, err := c.tag(ctx, c.name(i))
		if err != nil {
			return err
		}
		op.Value = v
	}
	op.ReturnNs = c.history.NowNs()
	c.history.Add(op)
	c.done.Add(1)
	return nil
}

func (c *commands) tag(ctx context.Context, name string) (check.Value, error) {
	var out string
	if _, err := c.asking(ctx, &out, "volume", "show", name, "-o", "json"); err != nil {
		return 0, err
	}
	var v struct{ Tags map[string]string }
	if err := json.Unmarshal([]byte(out), &v); err != nil {
		return 0, err
	}
	if v.Tags["n"] == "" {
		return 0, nil
	}
	n, err := strconv.ParseUint(v.Tags["n"], 10, 64)
	return check.Value(n), err
}

// ask retries a command until it succeeds, and returns the number of retries.
func (c *commands) ask(ctx context.Context, args ...string) (again int, err error) {
	return c.asking(ctx, new(string), args...)
}

func (c *commands) asking(ctx context.Context, out *string, args ...string) (again int, err error) {
	again = -1
	err = machines.Wait{Every: 100 * time.Millisecond, Timeout: commandWait}.Retry(ctx, func() (err error) {
		again++
		*out, err = c.r.Cairn(ctx, args...)
		if answered(args, err, again) {
			return nil
		}
		if doneBefore(args, err) && !slices.Contains(args, "detach") {
			return machines.Final(fmt.Errorf("a command was rejected as already done: %w", err))
		}
		return fmt.Errorf("a command did not succeed within %v and %d attempts: %w", commandWait, again+1, err)
	})
	return again, err
}

// answered reports whether a command needs no retry. Refusing a resize because the volume would
// outgrow all stores counts as success.
func answered(args []string, err error, again int) bool {
	var said *cluster.CommandError
	outgrown := errors.As(err, &said) && slices.Contains(args, "resize") && strings.Contains(said.Stderr, "can never be filled")
	return err == nil || outgrown || again > 0 && doneBefore(args, err)
}

// doneBefore reports whether an error means that an earlier, unacknowledged attempt succeeded: the
// object to create exists, or the object to remove does not.
func doneBefore(args []string, err error) bool {
	var said *cluster.CommandError
	if !errors.As(err, &said) {
		return false
	}
	return slices.ContainsFunc(args, func(word string) bool {
		return doneAlready[word] != "" && strings.Contains(said.Stderr, doneAlready[word])
	})
}

var doneAlready = map[string]string{"create": "exists", "clone": "exists", "restore": "exists", "rm": "there is no", "undelete": "there is no",
	"undo-shrink": "has no shrink", "detach": "not attached"}

// attach attaches a volume on a random host that responds.
func (c *commands) attach(ctx context.Context, name string, rng *rand.Rand) (uri string, err error) {
	hosts := c.r.Names(fault.KindHost)
	ctx, cancel := context.WithTimeout(ctx, commandWait)
	defer cancel()
	err = c.r.Await(ctx, name+" is attached", func(ctx context.Context) (bool, string, error) {
		host := hosts[rng.IntN(len(hosts))]
		_, err := c.r.Cairn(ctx, "volume", "attach", name, "--host", host)
		if err != nil && strings.Contains(err.Error(), "attached on") { // an earlier attempt succeeded without a reply
			if v, serr := c.r.ShowVolume(ctx, name); serr == nil && v.URI != "" {
				host, err = v.Holder, nil
			}
		}
		uri = nbd.UnixURI(name, c.r.socket(host))
		return err == nil, "", err
	})
	return uri, err
}

// end checks the volume list, removes the load's volumes, and checks the history of the tags.
func (c *commands) end(ctx context.Context) error {
	vs, err := c.r.Volumes(ctx)
	if err != nil {
		return err
	}
	seen := map[string]int{}
	for _, v := range vs {
		seen[v.Name]++
	}
	for i := range commandVolumes {
		if n := seen[c.name(i)]; n != 1 {
			return fmt.Errorf("volume %s was created once and is listed %d times", c.name(i), n)
		}
		if _, err := c.ask(ctx, "volume", "rm", c.name(i), "--now"); err != nil {
			return err
		}
	}
	return check.Linearizable(ctx, c.history)
}
