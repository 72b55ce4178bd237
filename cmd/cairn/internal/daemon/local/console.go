package local

import (
	"context"
	"errors"
	"os/user"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/status"
)

// This file provides the console login that `cairn up` prints.

// Limits of the login that `cairn up` prints. It grants administrator access, as does read access
// to the cluster's directory.
const (
	loginWait  = 5 * time.Second
	loginValid = time.Hour
	loginKey   = 30 * 24 * time.Hour
)

// console returns the URL of the cluster's console with a one-time login. If no login can be
// created, it returns the plain URL; the console then explains how to get one.
func (l *Cluster) console(ctx context.Context) string {
	addr := "http://" + l.Meta[0].HTTP + "/"
	ctx, cancel := context.WithTimeout(ctx, loginWait)
	defer cancel()
	s := &admin.Session{Meta: metaclient.New(metaclient.Config{Addrs: l.MetaAddrs(), Who: l.who}), Who: l.who, Say: l.say}
	name := "admin"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	token, err := userops.Users(s).OneTimeLogin(ctx, name, "admin", loginValid, loginKey)
	if err = errors.Join(err, s.Meta.Close()); err != nil {
		if status.Of(err) != status.Unsupported && !errors.Is(ctx.Err(), context.Canceled) { // Unsupported: authentication is off
			l.say("cannot create a login for the console: %v", err)
		}
		return addr
	}
	return addr + "#login=" + token
}
