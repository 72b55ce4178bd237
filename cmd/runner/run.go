// This file schedules suites, provides what they need, and runs their commands.

package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

type runner struct {
	options
	list     *list
	commit   string   // at the start of the run
	noCommit error    // why the sources were not exactly that commit
	provided sync.Map // name of a prerequisite → func() ([]string, error)

	mu     sync.Mutex // guards out and record while suites run
	out    io.Writer
	record record
}

func (r *runner) say(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fmt.Fprintf(r.out, format+"\n", args...)
}

// runAll starts the suites in their order, and prints the summary.
func (r *runner) runAll(ctx context.Context, t tier, suites []*suite) error {
	began := r.now()
	results, normal, idle := []*result{}, make(chan *result, len(suites)), make(chan *result, len(suites))
	for _, s := range suites {
		res := &result{suite: s}
		if results = append(results, res); s.Idle {
			idle <- res
		} else {
			normal <- res
		}
	}
	close(normal)
	close(idle)
	work := func(queue chan *result) {
		for res := range queue {
			if ctx.Err() == nil {
				r.runOne(ctx, res)
			}
		}
	}
	jobs := t.Jobs
	if !r.isolate { // suites would compete for ports
		jobs = 1
	}
	var workers sync.WaitGroup
	for range jobs {
		workers.Go(func() { work(normal); work(idle) })
	}
	work(idle)
	workers.Wait()
	return summarize(r.out, results, r.now().Sub(began), t)
}

// maxSeed keeps seeds short enough to type, and far enough apart for suites that count up from them.
const maxSeed = 1e9

func (r *runner) runOne(ctx context.Context, res *result) {
	if res.takesSeed() {
		res.seed = cmp.Or(r.seed, 1+rand.Uint64N(maxSeed))
	}
	err := r.execute(ctx, res)
	if ctx.Err() != nil && len(res.failed) == 0 {
		return
	}
	if err != nil && len(res.failed) == 0 {
		res.failed = append(res.failed, err.Error())
	}
	if r.strict && len(res.skipped) > 0 {
		res.failed = append(res.failed, "nothing may be skipped under CI")
	}
	if res.seed != 0 && len(res.failed) == 0 { // a log for each seed would add up
		if err := os.Rename(res.logFile(), logFile(res.Name, 0)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			res.failed = append(res.failed, err.Error())
		}
	}
	if res.ended = true; r.run == "" && ctx.Err() == nil {
		if err := r.recordResult(res); err != nil {
			res.failed = append(res.failed, "cannot record the result: "+err.Error())
		}
	}
	r.say("%s: %s after %v", res.Name, res.verdict(), res.wall.Round(time.Second))
}

// stopWait is the time that a suite gets to end after an interruption, or to close its output.
const stopWait = 30 * time.Second

func (r *runner) execute(ctx context.Context, res *result) (err error) {
	env, err := r.provideAll(ctx, res)
	if err != nil || res.Command != "" && len(res.skipped) > 0 {
		return err
	}
	log, err := os.Create(res.logFile())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	if r.strict { // also for tests in child processes, whose skips are no events
		env = append(env, "CAIRN_TEST_STRICT=1")
	}
	for _, v := range res.Env {
		env = append(env, strings.ReplaceAll(v, seedVariable, fmt.Sprint(res.seed)))
	}
	events := newEvents(res, log, r.say)
	cmd := inGroup(ctx, r.commandLine(res.suite)...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), env...), events, events
	began := r.now()
	if res.seed != 0 {
		r.say("%s: started with seed %d", res.Name, res.seed)
	} else {
		r.say("%s: started", res.Name)
	}
	err = cmd.Run()
	if res.wall = r.now().Sub(began); cmd.ProcessState != nil {
		res.cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	}
	if ctx.Err() == nil {
		events.finish(err)
	}
	return err
}

// inGroup returns a command that is interrupted, with all its processes, when ctx ends.
func inGroup(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, stopWait
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	return cmd
}

func (r *runner) commandLine(s *suite) (args []string) {
	if s.Idle {
		args = []string{"nice", "-n", "19"}
	}
	if s.Command != "" {
		return append(args, "timeout", "--verbose", s.timeout, "bash", "-euo", "pipefail", "-c", s.Command)
	}
	wrapper := "env -u GOGC -u GOMEMLIMIT" // those are meant for the compiler
	if _, err := exec.LookPath("ip"); err == nil && r.isolate && !s.Network {
		wrapper += ` unshare --net sh -ec 'ip link set lo up; exec "$0" "$@"'`
	}
	if s.Exec != "" {
		wrapper += ` "` + s.Exec + `"`
	}
	args = append(args, "go", "test", "-json", "-vet=off", "-count=1", "-p=1", "-exec", wrapper, "-timeout", s.timeout,
		"-outputdir", outputDir, "-run", s.Run, "-skip", exactly(s.others))
	args = append(args, s.Flags...)
	for _, dir := range s.dirs() {
		args = append(args, "./"+dir)
	}
	return args
}

// unavailable is the reason why this user or distribution cannot have a prerequisite.
type unavailable string

func (u unavailable) Error() string { return string(u) }

// exitUnavailable is the status with which provideFile reports that.
const exitUnavailable = 77

// provideAll returns the environment that describes a suite's prerequisites. Without one of them, Go
// tests still run, and those that need it skip themselves.
func (r *runner) provideAll(ctx context.Context, res *result) (env []string, err error) {
	for _, name := range r.list.Needs {
		go r.provide(ctx, name) // they do not depend on each other; the loop below gets the results
	}
	for _, name := range slices.Concat(r.list.Needs, res.Needs) {
		more, failure := r.provide(ctx, name)
		if why, is := errors.AsType[unavailable](failure); !is {
			env, err = append(env, more...), errors.Join(err, failure)
		} else if slices.Contains(res.Needs, name) {
			res.skipped = append(res.skipped, skip{"suite " + res.Name, string(why)})
		}
	}
	return env, err
}

// provide runs provideFile once for each name.
func (r *runner) provide(ctx context.Context, name string) ([]string, error) {
	once, _ := r.provided.LoadOrStore(name, sync.OnceValues(func() ([]string, error) {
		r.say("preparing %s", name)
		var log bytes.Buffer
		cmd := inGroup(ctx, provideFile, name)
		cmd.Stderr = &log
		env, err := cmd.Output()
		if err == nil {
			return strings.FieldsFunc(string(env), func(c rune) bool { return c == '\n' }), nil
		}
		r.say("cannot prepare %s:\n%s", name, excerpt(log.String()))
		if cmd.ProcessState.ExitCode() == exitUnavailable {
			return nil, unavailable(lastLine(log.String()))
		}
		return nil, fmt.Errorf("%s %s: %w", provideFile, name, err)
	}))
	return once.(func() ([]string, error))()
}
