package state

import (
	"testing"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// emptyCommands returns a command without arguments for each operation.
func emptyCommands() (cmds []*pb.Command) {
	for i := range commandOps.Len() {
		cmd := &pb.Command{}
		cmd.ProtoReflect().Mutable(commandOps.Get(i))
		cmds = append(cmds, cmd)
	}
	return cmds
}

func TestEveryOperationHasOneRow(t *testing.T) {
	for i := range commandOps.Len() {
		op := commandOps.Get(i)
		if c := byOperation[op.Message()]; c == nil || c.firstVersion() == 0 || c.firstVersion() > Format {
			t.Errorf("%s needs a row in commands.go, with a state version from 1 to %d", op.Name(), Format)
		}
	}
	if len(commands) != commandOps.Len() || len(byOperation) != len(commands) {
		t.Errorf("%d operations have %d rows of %d message types", commandOps.Len(), len(commands), len(byOperation))
	}
}

func (c row[Op]) admits() (tenants, hosts bool) {
	return c.tenant != nil || c.has(anyTenant), c.host != nil || c.has(anyHost|holder)
}

// A row admits tenant users and hosts exactly if package access does, whose own test requires an
// entry for each operation. Without a check in its row, a command is denied.
func TestRowsAgreeWithRights(t *testing.T) {
	for _, cmd := range emptyCommands() {
		c, _ := rowOf(cmd)
		tenants, hosts := c.(interface{ admits() (bool, bool) }).admits()
		for _, caller := range []struct {
			name     string
			admitted bool
			verdict  error
		}{
			{"tenant/acme/ann", tenants, Narrow(NewMem(), "acme", cmd)},
			{"host/h", hosts, HostMay(NewMem(), "h", cmd, nil)},
		} {
			if err := access.Check(keyring.Peer{Name: caller.name}, pb.Meta_Do_FullMethodName, cmd); caller.admitted != (err == nil) {
				t.Errorf("%T of %s: its row admits it: %v; package access returns %v", cmd.Op, caller.name, caller.admitted, err)
			}
			if !caller.admitted && status.Of(caller.verdict) != status.Permission {
				t.Errorf("%T of %s has no check, and gets %v", cmd.Op, caller.name, caller.verdict)
			}
		}
	}
}

// An older leader logs an operation that it does not know, and older nodes then see an empty command.
func TestNewerOperationIsAnEmptyCommand(t *testing.T) {
	for _, cmd := range emptyCommands() {
		for version := uint32(1); version < NeedsFormat(cmd); version++ {
			newer, older := newCluster(t), newCluster(t)
			newer.raise(version)
			older.raise(version)
			older.do(&pb.Command{})
			if res := newer.do(cmd); HashAll(newer.kv) != HashAll(older.kv) {
				t.Errorf("%T makes another state than an empty command at version %d: %v", cmd.Op, version, res)
			}
		}
	}
}
