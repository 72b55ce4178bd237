// This file checks the roles through the HTTP API and through gRPC, on a real cluster.

package security_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// httpRoles lists the roles of the operations that have no equivalent command, or other roles than it.
var httpRoles = map[string]string{
	"me": "any", "tasks": "any", "typed": "any", // they concern only what the caller has started or may see
	"changes": "viewer,tenant", "reachVM": "operator,tenant",
	"history": "viewer", "loadHistory": "viewer", "rebuilds": "viewer", "df": "viewer", "heat": "viewer", "incidents": "viewer", // of the whole cluster
	"backups": "viewer", "backupVolume": "operator", "restoreVolume": "operator", // the node's repository holds everybody's backups
	"importImage":  "admin",                                                            // a host downloads the URL
	"attachVolume": "operator,tenant,attach", "detachVolume": "operator,tenant,attach", // the host restricts the role attach
	"volume": "viewer,tenant", "withoutHost": "viewer", // they list more than their commands do
	"audit": "admin", "loginTokens": "admin", "revokeCredential": "any", // everybody may revoke their own
	"setPlacement": "admin", "setRetention": "admin", "setCompression": "admin", "loseWitnesses": "admin", "rebalance": "operator", // their commands also only show
	"finishUpgrade": "admin", "trustVolume": "admin", "trustAllVolumes": "admin", // their commands need a cluster in another state
}

var pathParameter = regexp.MustCompile(`\{\w+\}`)

// rolesOfOperation returns the roles that may call an HTTP operation: those of its equivalent command.
func rolesOfOperation(root *cobra.Command, commands map[string][]roleLine, operation map[string]any) (roles []string) {
	if listed, ok := httpRoles[operation["operationId"].(string)]; ok {
		return parseRoles(listed)
	}
	line, _ := operation["x-command"].(string)
	if cmd, _, err := root.Find(strings.Fields(strings.TrimPrefix(line, "cairn "))); err == nil {
		for _, l := range commands[testkit.PrimaryName(cmd)] {
			roles = append(roles, l.roles...)
		}
	}
	return roles
}

// Each operation answers 403 to exactly the roles that may not run its equivalent command.
func (n roleCluster) checkHTTPRoles(t *testing.T, addr string) {
	tokens := map[string]string{}
	for _, role := range allRoles {
		tokens[role] = n.OK(append([]string{"api", "token"}, userOf(role)...)...)
	}
	root, commands := cli.RootCommand(), rolesByCommand(t)
	for path, methods := range api.Document()["paths"].(map[string]any) {
		url := "http://" + addr + "/api/v1" + pathParameter.ReplaceAllStringFunc(path, func(p string) string {
			if known := map[string]string{"{id}": "999", "{part}": "console"}[p]; known != "" {
				return known
			}
			return "acme.none"
		})
		for method, operation := range methods.(map[string]any) {
			method, name := strings.ToUpper(method), operation.(map[string]any)["operationId"]
			if name == "login" || name == "logout" || name == "startSignOn" || name == "finishSignOn" {
				continue
			}
			roles := rolesOfOperation(root, commands, operation.(map[string]any))
			if roles == nil {
				t.Errorf("%s has no equivalent command in testdata/roles.txt: add it to httpRoles", name)
				continue
			}
			if code, body := httpStatus(t, method, url, ""); code != http.StatusUnauthorized {
				t.Errorf("%s without a login: %d %s", name, code, body)
			}
			for role, token := range tokens {
				code, body := httpStatus(t, method, url, token)
				if permitted := slices.Contains(roles, role); permitted == (code == http.StatusForbidden) || code == http.StatusUnauthorized || code == http.StatusInternalServerError {
					t.Errorf("%s as %s: %d %s; permitted: %v", name, role, code, body, permitted)
				}
			}
		}
	}
}

// httpStatus sends a request without a body. It returns the response's body if that is an error.
func httpStatus(t *testing.T, method, url, token string) (code int, failure string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	if res.StatusCode < http.StatusBadRequest {
		return res.StatusCode, ""
	}
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, strings.Join(strings.Fields(string(body)), " ")
}

// The daemons refuse exactly the calls that the reviewed table of package access refuses. That
// package's tests fail if a call is missing from the table.
func (n roleCluster) checkGRPCRoles(t *testing.T, l *local.Cluster) {
	table, err := os.ReadFile("../../../../meta/access/testdata/rights.txt")
	if err != nil {
		t.Fatal(err)
	}
	node, host := keyring.AnyMeta+l.Meta[0].ID, keyring.HostName(l.Hosts[0].Name)
	for _, role := range allRoles {
		keys, err := filepath.Glob(filepath.Join(n.scratch, role, "cairn", "logins", "*", "key.pem"))
		if err != nil || len(keys) != 1 {
			t.Fatalf("the login of %s has the keys %v: %v", role, keys, err)
		}
		ring, conns := n.WithKey(filepath.Dir(keys[0])), map[string]*grpc.ClientConn{}
		for service, to := range map[string]testkit.Socket{"Meta": {Addr: l.Meta[0].API, Owner: node}, "HostControl": {Addr: l.Hosts[0].Control, Owner: host}, "Grantor": {Addr: l.Hosts[0].Guard, Owner: host}} {
			conn, err := grpc.NewClient("passthrough:///"+to.Addr, grpc.WithNoProxy(), grpc.WithTransportCredentials(ring.Credentials(to.Owner)))
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = conn.Close() }()
			conns[service] = conn
		}
		conns["Notifier"] = conns["Meta"]
		for line := range strings.Lines(string(table)) {
			words := strings.Fields(line)
			call, permitted := strings.Split(words[0], "/"), slices.Contains(words[1:], role)
			wait := testkit.Timeout
			if permitted {
				wait = time.Second // some calls wait for a change
			}
			ctx, cancel := context.WithTimeout(t.Context(), wait)
			answer := emptyCall(ctx, t, conns[call[0]], call)
			cancel()
			if permitted == strings.Contains(answer, "may not do this ("+words[0]+")") {
				t.Errorf("%s as %s: %.200s; permitted: %v", words[0], role, answer, permitted)
			}
		}
	}
}

// emptyCall sends an empty request, and returns the first reply or the error as text. call holds
// the service, the method and, for a command or query, the field to set.
func emptyCall(ctx context.Context, t *testing.T, conn *grpc.ClientConn, call []string) string {
	t.Helper()
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("cairn.v1." + call[0] + "." + call[1]))
	if err != nil {
		t.Fatal(err)
	}
	method := found.(protoreflect.MethodDescriptor)
	req, rep := dynamicpb.NewMessage(method.Input()), dynamicpb.NewMessage(method.Output())
	if len(call) > 2 {
		field := method.Input().Fields().ByName(protoreflect.Name(call[2]))
		req.Set(field, req.NewField(field))
	}
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/cairn.v1."+call[0]+"/"+call[1])
	if err == nil {
		err = stream.SendMsg(proto.Message(req))
	}
	if err == nil {
		err = stream.RecvMsg(rep)
	}
	if detail := method.Output().Fields().ByName("detail"); err == nil && detail != nil {
		return rep.Get(detail).String()
	}
	return fmt.Sprint(err)
}

func TestRoleMatrixOfHTTPAndGRPC(t *testing.T) {
	t.Parallel()
	n := startRoleCluster(t, "--hosts", "1", "--processes")
	l, err := local.Open(n.Dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Run("HTTP", func(t *testing.T) { n.checkHTTPRoles(t, l.Meta[0].HTTP) })
	t.Run("gRPC", func(t *testing.T) { n.checkGRPCRoles(t, l) })
}
