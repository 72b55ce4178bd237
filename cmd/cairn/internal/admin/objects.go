// This file reads the settings of any kind of object, to tell whether it exists and whether it has changed.

package admin

import (
	"context"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
)

// Object names something that operations change. A part of another object is PARENT/PART, and a
// snapshot PARENT@NAME.
type Object struct{ Kind, Name string }

// Fingerprint returns a hash of an object's settings, or errAbsent.
func (s *Session) Fingerprint(ctx context.Context, o Object) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, shortWait)
	defer cancel()
	settings, err := objectReaders[o.Kind](s, ctx, o.Name)
	if err != nil {
		return "", err
	}
	return etag.Hash(settings)
}

// IsObjectKind reports whether Fingerprint supports a kind.
func IsObjectKind(kind string) bool { return objectReaders[kind] != nil }

// objectReaders return whole records, less the fields that change in normal operation.
var objectReaders = map[string]func(*Session, context.Context, string) (any, error){
	"volume": (*Session).readVolume, "image": (*Session).readImage, "attachment": (*Session).readAttachment,
	"deleted volume": (*Session).readDeletedVolume, "snapshot": (*Session).readSnapshot, "retention": (*Session).readRetention,
	"VM": (*Session).readVM, "guest": (*Session).readGuest, "VM snapshot": (*Session).readVMSnapshot,
	"NIC": (*Session).readNIC, "disk": (*Session).readDisk, "network": (*Session).readNetwork, "placement": (*Session).readPlacement,
	"policy": (*Session).readPolicy, "repository": (*Session).readRepository, "standby": (*Session).readStandby,
	"tenant": (*Session).readTenant, "user": (*Session).readUser, "account": (*Session).readAccount, "credential": (*Session).readCredential,
	"host": (*Session).readHost, "store": (*Session).readStore, "stores": (*Session).readStores, "metadata node": (*Session).readMetaNode,
	"notification target": (*Session).readNotifyTarget,
}

// withoutFields clears the fields of m, which may be nil, that names lists with blanks between them.
func withoutFields(m proto.Message, names string) proto.Message {
	if r := m.ProtoReflect(); r.IsValid() {
		for _, name := range strings.Fields(names) {
			r.Clear(r.Descriptor().Fields().ByName(protoreflect.Name(name)))
		}
	}
	return m
}
