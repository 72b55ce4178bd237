package api_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// flooder is the source address of the clients that take more than their share.
const flooder = "127.0.0.2"

// hold opens a connection from an address, sends text, and keeps it open until the test ends.
func (c *cluster) hold(t *testing.T, from, text string) net.Conn {
	t.Helper()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	conn, err := d.Dial("tcp", strings.Trim(strings.TrimPrefix(c.url, "http://"), "/"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() }) // the server may have closed it
	if err = conn.SetDeadline(time.Now().Add(time.Minute)); err == nil {
		_, err = io.WriteString(conn, text)
	}
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

func request(line string, headers ...string) string {
	return strings.Replace(line, " ", " /api/v1", 1) + " HTTP/1.1\r\n" + strings.Join(append(headers, "Host: localhost"), "\r\n") + "\r\n\r\n"
}

// responseOn returns the status of the next response, and its body.
func responseOn(t *testing.T, conn net.Conn) (int, io.Reader) {
	t.Helper()
	res, err := http.ReadResponse(bufio.NewReader(conn), nil) // the body is closed with conn
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, res.Body
}

func wantRefusal(t *testing.T, conn net.Conn, text string) {
	t.Helper()
	code, body := responseOn(t, conn)
	if code != http.StatusServiceUnavailable {
		t.Fatalf("status %d instead of a refusal", code)
	}
	if b, err := io.ReadAll(body); err != nil || !strings.Contains(string(b), text) {
		t.Errorf("the refusal is %s, %v", b, err)
	}
}

// openChanges opens an event stream, and returns a function that waits for the server to end it.
func (c *cluster) openChanges(t *testing.T, from string, headers ...string) (awaitEnd func()) {
	t.Helper()
	code, body := responseOn(t, c.hold(t, from, request("GET /changes", headers...)))
	if code != http.StatusOK {
		t.Fatalf("an event stream got status %d", code)
	}
	return func() {
		t.Helper()
		if _, err := io.Copy(io.Discard, body); err != nil {
			t.Errorf("the event stream has not ended: %v", err)
		}
	}
}

func TestCallersKeepToTheirShares(t *testing.T) {
	c := up(t, false)
	for _, tenant := range []string{"acme", "globex"} {
		if err := c.admin.Do(t.Context(), &pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: tenant}}}); err != nil {
			t.Fatal(err)
		}
	}
	bearer := func(name, role string) string { return "Authorization: Bearer " + c.token(t, name, role) }
	boss, ann, bob, cy := bearer("boss", "admin"), bearer("acme/ann", "tenant"), bearer("acme/bob", "tenant"), bearer("globex/cy", "tenant")
	othersAreServed := func(t *testing.T) {
		t.Helper()
		for _, who := range []string{boss, cy} {
			if code, _ := responseOn(t, c.hold(t, "127.0.0.1", request("GET /volumes", who))); code != http.StatusOK {
				t.Errorf("another caller got status %d", code)
			}
			c.openChanges(t, "127.0.0.1", who)
		}
	}
	t.Run("idle connections", func(t *testing.T) {
		visitor, first := c.hold(t, "127.0.0.1", request("GET /me")), c.hold(t, flooder, request("GET /me"))
		for _, conn := range []net.Conn{visitor, first} {
			if code, body := responseOn(t, conn); code != http.StatusUnauthorized {
				t.Fatalf("status %d without a login", code)
			} else if _, err := io.Copy(io.Discard, body); err != nil {
				t.Fatal(err)
			}
		}
		for range 600 {
			c.hold(t, flooder, "")
		}
		othersAreServed(t)
		if _, err := first.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("the oldest connection of the flood: %v", err)
		}
		if _, err := io.WriteString(visitor, request("GET /me", boss)); err != nil {
			t.Fatal(err)
		}
		if code, _ := responseOn(t, visitor); code != http.StatusOK {
			t.Errorf("an older connection from another address got status %d", code)
		}
	})
	t.Run("event streams", func(t *testing.T) {
		for range 32 {
			c.openChanges(t, "127.0.0.3", ann)
		}
		wantRefusal(t, c.hold(t, "127.0.0.4", request("GET /changes", bob)), "tenant acme already has its share of event streams (32)")
		othersAreServed(t)
	})
	t.Run("slow bodies", func(t *testing.T) {
		for range 128 {
			conn := c.hold(t, "127.0.0.3", request("POST /volumes", ann, "Content-Type: application/json", "Content-Length: 100", "Expect: 100-continue"))
			if code, _ := responseOn(t, conn); code != http.StatusContinue { // the server is reading the body
				t.Fatalf("status %d before the body", code)
			}
		}
		wantRefusal(t, c.hold(t, "127.0.0.4", request("GET /volumes", bob)), "tenant acme already has its share of open requests (128)")
		othersAreServed(t)
	})
	t.Run("gRPC streams", func(t *testing.T) { testWatchShares(t, c) })
	t.Run("sessions", func(t *testing.T) { testSessions(t, c) })
}

func testWatchShares(t *testing.T, c *cluster) {
	trust, nodes, err := userops.Security(c.admin).Trust(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	connect := func(user string) (watch func() error) {
		keys, err := keyring.OfPortable(c.token(t, user, "tenant"))
		if err == nil {
			err = keys.Update(trust)
		}
		conn, err2 := grpc.NewClient("passthrough:///"+nodes[0].Addr, grpc.WithNoProxy(), grpc.WithTransportCredentials(keys.Credentials(keyring.AnyMeta)))
		if err := errors.Join(err, err2); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() }) // ends the watches
		return func() error {
			stream, err := pb.NewMetaClient(conn).Watch(t.Context(), &pb.WatchRequest{})
			if err == nil {
				_, err = stream.Recv()
			}
			return err
		}
	}
	cy, di, ann := connect("globex/cy"), connect("globex/di"), connect("acme/ann")
	for i := 0; i <= 512 && err == nil; i++ {
		err = []func() error{cy, di}[i%2]()
	}
	if err == nil || !strings.Contains(err.Error(), "tenant globex already has its share of open streams (512)") {
		t.Errorf("the last watch of two users of one tenant: %v", err)
	}
	if err := ann(); err != nil {
		t.Errorf("another tenant: %v", err)
	}
}

// loginAs logs in with a cookie jar, and returns the cookie as a header.
func (c *cluster) loginAs(t *testing.T, token string, headers ...string) (*browser, string) {
	t.Helper()
	b := c.browser(t, "")
	b.want(200, "POST", "/login", api.Login{Token: token}, nil, headers...)
	u, err := url.Parse(c.url)
	if err != nil {
		t.Fatal(err)
	}
	return b, fmt.Sprint(b.Jar.Cookies(u)[0])
}

func testSessions(t *testing.T, c *cluster) {
	token, other := c.token(t, "dee", "viewer"), c.browser(t, "")
	script, cookie := c.loginAs(t, token)
	script.want(200, "GET", "/volumes", nil, nil)
	_, value, _ := strings.Cut(cookie, "=")
	other.want(401, "GET", "/volumes", nil, nil, "Authorization", "Bearer "+value)
	awaitEnd := c.openChanges(t, "127.0.0.1", "Cookie: "+cookie)
	script.want(200, "POST", "/logout", nil, nil)
	awaitEnd()
	other.want(401, "GET", "/volumes", nil, nil, "Cookie", cookie)
	c.browser(t, token).want(200, "GET", "/volumes", nil, nil)

	page, cookie := c.loginAs(t, token, "Cairn-Session", "secret")
	page.want(401, "GET", "/volumes", nil, nil)
	page.want(401, "GET", "/changes", nil, nil, "Cairn-Session", "guess")
	other.want(401, "GET", "/volumes", nil, nil, "Cairn-Session", "secret")
	other.want(200, "POST", "/logout", nil, nil, "Cookie", cookie) // has no effect without the secret
	page.want(200, "GET", "/volumes", nil, nil, "Cairn-Session", "secret")

	awaitEnd = c.openChanges(t, "127.0.0.1", "Cookie: "+cookie, "Cairn-Session: secret")
	if err := userops.Users(c.admin).Remove(t.Context(), userops.RemoveUser{Name: "dee"}); err != nil {
		t.Fatal(err)
	}
	awaitEnd()
	page.want(401, "GET", "/volumes", nil, nil, "Cairn-Session", "secret")
}
