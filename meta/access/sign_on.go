// This file restricts the users of an identity provider.

package access

import (
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// checkSignedOn refuses to let a provider's user, whatever the role, grant access that would remain
// after the provider has withdrawn the user's own. Revoking access is allowed.
func checkSignedOn(p keyring.Peer, name string, req any) error {
	cmd, _ := req.(*pb.Command)
	trust := cmd.GetChangeTrust()
	grants := name == "Meta/ChangeKey" || name == "Meta/Do/make_token" || name == "Meta/Do/set_role" ||
		len(trust.GetAdd()) > 0 || trust.GetMode() != "" && trust.GetMode() != keyring.Require
	if grants && p.SignedOn {
		return status.Errorf(status.Permission, "a single sign-on session cannot create tokens, change roles or make authentication optional, because that access would outlive it: log in with an administrator's token, or use the command line")
	}
	return nil
}
