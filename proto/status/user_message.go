package status

import (
	"context"
	"regexp"
	"strings"
)

// This file turns errors into messages for users.

// rpcPrefix matches the prefix that gRPC adds to error messages.
var rpcPrefix = regexp.MustCompile(`rpc error: code = \w+ desc = `)

// Plain returns an error's message for users, without the text that gRPC and context cancellation
// add.
func Plain(err error) string {
	return strings.ReplaceAll(rpcPrefix.ReplaceAllString(err.Error(), ""), context.Canceled.Error(), "the command was interrupted; its request may still take effect")
}
