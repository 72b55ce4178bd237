// This file has helpers that list the sockets of a test cluster and check which of its protocols
// they serve.

package security_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cairnstore/cairn/chunk/client"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// processTree returns pid and all of its descendants.
func processTree(t *testing.T, pid int) []int {
	t.Helper()
	out := []int{pid}
	stats, err := filepath.Glob("/proc/[0-9]*/stat")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range stats {
		b, err := os.ReadFile(f)
		if err != nil {
			continue // the process has exited
		}
		// The format is "17 (name) S 16": the parent follows the state.
		if c := strings.Fields(string(b[bytes.LastIndexByte(b, ')')+1:])); c[1] == strconv.Itoa(pid) {
			child, err := strconv.Atoi(filepath.Base(filepath.Dir(f)))
			if err != nil {
				t.Fatal(err)
			}
			out = append(out, processTree(t, child)...)
		}
	}
	return out
}

// listening returns the TCP addresses on which a process and its descendants listen, according to
// the kernel. Any other socket that other users can reach fails the test.
func listening(t *testing.T, pid int) (addrs []string) {
	t.Helper()
	own := map[string]bool{}
	for _, p := range processTree(t, pid) {
		fds, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", p))
		if err != nil {
			t.Fatal(err)
		}
		for _, fd := range fds {
			if to, err := os.Readlink(fd); err == nil {
				own[strings.TrimSuffix(strings.TrimPrefix(to, "socket:["), "]")] = true
			}
		}
	}
	each := func(table string, inode int, f func(columns []string)) {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/%s", pid, table))
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(b)) {
			if c := strings.Fields(line); len(c) > inode && own[c[inode]] {
				f(c)
			}
		}
	}
	const listens, accepts = "0A", "00010000"
	each("tcp", 9, func(c []string) {
		if c[3] != listens {
			return
		}
		ip, port, _ := strings.Cut(c[1], ":")
		a, err1 := strconv.ParseUint(ip, 16, 32)
		p, err2 := strconv.ParseUint(port, 16, 16)
		if err1 != nil || err2 != nil {
			t.Fatalf("%s: %v %v", c[1], err1, err2)
		}
		addrs = append(addrs, fmt.Sprintf("%d.%d.%d.%d:%d", byte(a), byte(a>>8), byte(a>>16), byte(a>>24), p))
	})
	each("tcp6", 9, func(c []string) {
		if c[3] == listens {
			t.Errorf("a socket that this test does not try: %v", c)
		}
	})
	for _, table := range []string{"udp", "udp6"} {
		each(table, 9, func(c []string) { t.Errorf("a socket that this test does not try: %v", c) })
	}
	each("unix", 6, func(c []string) {
		if c[3] == accepts && (len(c) < 8 || !isPrivate(t, c[7])) {
			t.Errorf("everybody on this machine reaches %v", c)
		}
	})
	return addrs
}

// isPrivate reports whether only the owner and group of a Unix socket can connect to it.
func isPrivate(t *testing.T, path string) bool {
	t.Helper()
	for p := path; p != "/" && p != "."; p = filepath.Dir(p) {
		st, err := os.Stat(p)
		if err != nil {
			t.Errorf("the socket %s: %v", path, err) // an abstract socket has no permissions
			return false
		}
		if enter := map[bool]os.FileMode{true: 0o001, false: 0o002}[st.IsDir()]; st.Mode().Perm()&enter == 0 {
			return true
		}
	}
	return false
}

// sockets returns the sockets on which the cluster listens.
func sockets(n *testkit.Cluster) (out []testkit.Socket) {
	n.T.Helper()
	l, err := local.Open(n.Dir)
	if err != nil {
		n.T.Fatal(err)
	}
	of := map[string]testkit.Socket{}
	for _, m := range l.Meta {
		of[m.API], of[m.Raft] = testkit.Socket{Owner: keyring.AnyMeta + m.ID}, testkit.Socket{Owner: keyring.AnyMeta + m.ID, Raft: true}
		of[m.HTTP] = testkit.Socket{Owner: keyring.AnyMeta + m.ID, HTTP: true}
	}
	for _, h := range l.Hosts {
		for _, addr := range []string{h.Data, h.Control, h.Guard} {
			of[addr] = testkit.Socket{Owner: keyring.HostName(h.Name)}
		}
	}
	for _, addr := range listening(n.T, n.Pid("up")) {
		s, ok := of[addr]
		if !ok {
			n.T.Errorf("the cluster listens on %s, of which its description says nothing", addr)
		}
		s.Addr = addr
		out = append(out, s)
	}
	return out
}

// answering lists the sockets that serve a request. It tries all at once, because a refusal may show
// only as silence.
func answering(t *testing.T, all []testkit.Socket, keys *keyring.Ring) []string {
	by := make([]string, len(all))
	var wg sync.WaitGroup
	for i, s := range all {
		wg.Go(func() {
			if got := answers(t, s, keys); len(got) > 0 {
				by[i] = fmt.Sprint(s, got)
			}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(by, func(s string) bool { return s == "" })
}

// answers tries each of the cluster's protocols on a socket and returns those that served a
// request.
func answers(t *testing.T, s testkit.Socket, keys *keyring.Ring) (got []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
	defer cancel()
	if s.Raft {
		if staysOpen(ctx, s, keys) {
			got = append(got, "raft")
		}
		return got
	}
	if s.HTTP {
		if askAPI(t, s, "") == http.StatusOK {
			got = append(got, "api")
		}
		return got
	}
	creds := insecure.NewCredentials()
	if keys != nil {
		creds = keys.Credentials(s.Owner)
	}
	conn, err := grpc.NewClient("passthrough:///"+s.Addr, grpc.WithNoProxy(), grpc.WithTransportCredentials(creds))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	if rep, err := pb.NewMetaClient(conn).Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}}); err == nil && rep.Status == 0 {
		got = append(got, "metadata")
	}
	if _, err := pb.NewMetaClient(conn).Node(ctx, &pb.NodeRequest{}); err == nil {
		got = append(got, "node")
	}
	if _, err := pb.NewHostControlClient(conn).HostStatus(ctx, &pb.HostStatusRequest{}); err == nil {
		got = append(got, "control")
	}
	if _, err := pb.NewGrantorClient(conn).Beat(ctx, &pb.GuardBeat{Host: "host-1"}); err == nil {
		got = append(got, "guard")
	}
	if up := make(chan uint64, 1); dataAnswers(s, keys, up) {
		got = append(got, "data")
	}
	hc := &http.Client{Timeout: time.Second, Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return testkit.DialAs(ctx, s, keys) }}}
	if rep, err := hc.Get("http://" + s.Addr + "/metrics"); err == nil {
		got = append(got, "metrics")
		_ = rep.Body.Close()
	}
	return got
}

// askAPI requests an HTTP API route that needs authentication and returns the status code.
func askAPI(t *testing.T, s testkit.Socket, token string) int {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+s.Addr+"/api/v1/volumes", nil)
	if err != nil {
		t.Fatal(err)
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	rep, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	_ = rep.Body.Close()
	return rep.StatusCode
}

// staysOpen reports whether a connection stays open after the first byte of a Raft request.
func staysOpen(ctx context.Context, s testkit.Socket, keys *keyring.Ring) bool {
	c, err := testkit.DialAs(ctx, s, keys)
	if err != nil {
		return false
	}
	defer func() { _ = c.Close() }()
	_, err = c.Write([]byte{0})
	if err == nil {
		err = c.SetReadDeadline(time.Now().Add(3 * time.Second))
	}
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	return err == nil || errors.Is(err, os.ErrDeadlineExceeded)
}

type connectionWatcher struct{ up chan uint64 }

func (g connectionWatcher) Up(gen uint64) { g.up <- gen }

func (g connectionWatcher) Down(uint64, string) {}

func (g connectionWatcher) Lost(string) {}

func (g connectionWatcher) Replies(uint64, []*wire.Reply) {}

func dataAnswers(s testkit.Socket, keys *keyring.Ring, up chan uint64) bool {
	l := client.Dial(client.Config{Addr: s.Addr, Host: strings.TrimPrefix(s.Owner, keyring.AnyHost), Cluster: "any", Keys: keys}, connectionWatcher{up})
	defer l.Close()
	select {
	case <-up:
		return true
	case <-time.After(time.Second):
		return false
	}
}
