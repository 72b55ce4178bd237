// This file manages notification targets.

package clusterops

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// NotifyService manages the targets of notifications.
type NotifyService struct{ *admin.Session }

// Notifications returns the session's NotifyService.
func Notifications(s *admin.Session) NotifyService { return NotifyService{s} }

// NotifyTarget is a target without its secrets.
type NotifyTarget struct {
	_ struct{} `doc:"a target of notifications, without its secrets"`

	Name          string   `json:"name" doc:"name of the target"`
	Kind          string   `json:"kind" doc:"mail or webhook"`
	MinSeverity   string   `json:"severity" doc:"lowest severity that is sent"`
	Server        string   `json:"server" doc:"the mail server, or the scheme and host of the webhook"`
	TLS           string   `json:"tls,omitempty" doc:"encryption of mail: starttls, tls or none"`
	From          string   `json:"from,omitempty" doc:"mail address of the sender"`
	To            []string `json:"to,omitempty" doc:"mail addresses of the recipients"`
	User          string   `json:"user,omitempty" doc:"user name at the mail server"`
	HasCredential bool     `json:"hasCredential" doc:"whether a password or token is stored"`
	PrivateCA     bool     `json:"privateCa" doc:"whether its own authorities replace the system's"`
	State         string   `json:"state" doc:"active, paused or failing"`
	LastSent      string   `json:"lastSent,omitempty" doc:"when the last notification was delivered; tests do not count"`
	Error         string   `json:"error,omitempty" doc:"why deliveries fail"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`
}

func viewNotifyTarget(t *pb.NotifyTarget, deliveries []*pb.Delivery) NotifyTarget {
	v := NotifyTarget{Name: t.Name, Kind: t.Kind, MinSeverity: t.Severity, Server: t.Server, TLS: t.Tls, From: t.From, To: t.To, User: t.User,
		HasCredential: t.Credential != nil, PrivateCA: t.Ca != "", State: "active", ETag: etag.Of(t)}
	for _, d := range deliveries {
		if d.Target != t.Name {
			continue
		}
		if d.SentUnixNs != 0 {
			v.LastSent = units.Time(d.SentUnixNs)
		}
		if v.Error = d.Error; d.Undecryptable {
			v.Error = "its secrets cannot be decrypted"
		}
	}
	if t.Paused {
		v.State = "paused"
	} else if v.Error != "" {
		v.State = "failing"
	}
	return v
}

func (s NotifyService) targets(ctx context.Context) ([]*pb.NotifyTarget, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_NotifyTargets{NotifyTargets: true}})
	return rep.GetNotifyTargets(), err
}

func (s NotifyService) target(ctx context.Context, name string) (*pb.NotifyTarget, error) {
	all, err := s.targets(ctx)
	switch i := slices.IndexFunc(all, func(t *pb.NotifyTarget) bool { return t.Name == name }); {
	case err != nil:
		return nil, err
	case i >= 0:
		return all[i], nil
	}
	return nil, state.NoNotifyTarget(name)
}

// senders returns the leader, or all nodes.
func (s NotifyService) senders(ctx context.Context, all bool) ([]*pb.NodeReply, error) {
	nodes, err := s.Meta.Members(ctx)
	if nodes = slices.DeleteFunc(nodes, func(n *pb.NodeReply) bool { return !all && !n.Leader }); err == nil && len(nodes) == 0 {
		err = status.Errorf(status.Unavailable, "the metadata leader has just changed: run the command again")
	}
	return nodes, err
}

// List returns all targets, ordered by name.
func (s NotifyService) List(ctx context.Context) ([]NotifyTarget, error) {
	out := []NotifyTarget{}
	all, err := s.targets(ctx)
	if len(all) == 0 {
		return out, err
	}
	leader, err := s.senders(ctx, false)
	if err != nil {
		return nil, err
	}
	for _, t := range all {
		out = append(out, viewNotifyTarget(t, leader[0].Deliveries))
	}
	return out, nil
}

// Add adds a target, which is then told of the problems that the cluster already has.
func (s NotifyService) Add(ctx context.Context, r AddNotifyTarget) (NotifyTarget, error) {
	if _, err := s.target(ctx, r.Name); err != nil && status.Of(err) != status.NotFound {
		return NotifyTarget{}, err
	}
	create := func() (NotifyTarget, error) { return s.put(ctx, &pb.NotifyTarget{Name: r.Name}, r.NotifySettings) }
	if !s.IfNotExists() {
		return create()
	}
	return admin.Ensure(s.Session, "notification target "+r.Name, func() (NotifyTarget, error) { return s.asRequested(ctx, r) }, create)
}

// asRequested returns an existing target, unless its settings or secrets differ from the request.
func (s NotifyService) asRequested(ctx context.Context, r AddNotifyTarget) (NotifyTarget, error) {
	has, err := admin.LookedUp(s.target(ctx, r.Name))
	if err != nil {
		return NotifyTarget{}, err
	}
	fresh := &pb.NotifyTarget{}
	if _, err := r.applyTo(fresh); err != nil {
		return NotifyTarget{}, err
	}
	var d admin.Differences
	d.Fields("", has, &pb.NotifyTarget{Kind: fresh.Kind, Server: fresh.Server, From: fresh.From, To: fresh.To})
	d.Given("TLS", has.Tls, r.TLS)
	d.Given("user", has.User, r.User)
	d.Given("severity", has.Severity, r.MinSeverity)
	d.Given("paused", has.Paused, r.Paused)
	if r.CA != nil && fresh.Ca != has.Ca {
		d = append(d, "its certificate authorities differ")
	}
	if len(d) == 0 {
		want, err := s.changed(ctx, has, r.NotifySettings)
		if err != nil {
			return NotifyTarget{}, err
		}
		if !proto.Equal(want.Credential, has.Credential) || !proto.Equal(want.Url, has.Url) {
			d = append(d, "its password, token or URL differs")
		}
	}
	return viewNotifyTarget(has, nil), d.Err("notification target " + r.Name)
}

func init() { admin.ObjectKinds["notification target"] = admin.ObjectKind{Read: readNotifyTarget} }

func readNotifyTarget(ctx context.Context, s *admin.Session, name string) (any, error) {
	return admin.LookedUp(Notifications(s).target(ctx, name))
}

// Set changes the settings that the request names.
func (s NotifyService) Set(ctx context.Context, r SetNotifyTarget) (NotifyTarget, error) {
	if reflect.ValueOf(r.NotifySettings).IsZero() {
		return NotifyTarget{}, status.Errorf(status.Invalid, "nothing to change: give a setting, such as --to or --password-file")
	}
	old, err := s.target(ctx, r.Name)
	if err != nil {
		return NotifyTarget{}, err
	}
	return s.put(ctx, old, r.NotifySettings)
}

func (s NotifyService) put(ctx context.Context, old *pb.NotifyTarget, r NotifySettings) (NotifyTarget, error) {
	t, err := s.changed(ctx, old, r)
	if err != nil {
		return NotifyTarget{}, err
	}
	if r.hasPaddedSecret() {
		s.Say("warning: the password or token begins or ends with a blank; if that is a mistake, give it again with `cairn notify set %s`", t.Name)
	}
	if !proto.Equal(t, old) {
		err = s.Do(ctx, &pb.Command{Op: &pb.Command_PutNotifyTarget{PutNotifyTarget: &pb.PutNotifyTarget{Target: t}}})
	}
	return viewNotifyTarget(t, nil), err
}

// changed returns a copy of old with new settings and sealed secrets.
func (s NotifyService) changed(ctx context.Context, old *pb.NotifyTarget, r NotifySettings) (*pb.NotifyTarget, error) {
	t := proto.CloneOf(old)
	req, err := r.applyTo(t)
	if err != nil || len(req.Credential)+len(req.Url) == 0 && t.Server == old.Server && t.Tls == old.Tls && t.Ca == old.Ca {
		return t, err
	}
	leader, err := s.senders(ctx, false)
	if err != nil {
		return nil, err
	}
	node, err := s.Meta.Notifier(leader[0].Addr)
	if err != nil {
		return nil, err
	}
	rep, err := node.SealSecrets(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("metadata node %s did not encrypt the secrets, and nothing was changed: %w", leader[0].Name, err)
	}
	return rep.Target, status.New(status.Kind(rep.Status), rep.Detail)
}

// RemoveNotifyTarget names the target to remove.
type RemoveNotifyTarget struct {
	request.Removes `kind:"notification target"`

	Name string `json:"-" path:"name" doc:"name"`
}

// Remove removes a target.
func (s NotifyService) Remove(ctx context.Context, r RemoveNotifyTarget) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_DeleteNotifyTarget{DeleteNotifyTarget: &pb.DeleteNotifyTarget{Name: r.Name}}})
}

// NotifyTest is the result of a successful test.
type NotifyTest struct {
	_ struct{} `doc:"the result of a successful test message"`

	Nodes []string `json:"nodes" doc:"the metadata nodes whose messages the server has accepted"`
}

// Test sends a test message, and waits until the server has accepted it.
func (s NotifyService) Test(ctx context.Context, r TestNotifyTarget) (out NotifyTest, err error) {
	t, err := s.target(ctx, r.Name)
	if err != nil {
		return out, err
	}
	nodes, err := s.senders(ctx, r.AllNodes)
	if err != nil {
		return out, err
	}
	var wg sync.WaitGroup
	errs := make([]error, len(nodes))
	for i, n := range nodes {
		out.Nodes = append(out.Nodes, n.Name)
		wg.Go(func() {
			if err := s.testFrom(ctx, n.Addr, t); err != nil {
				errs[i] = fmt.Errorf("metadata node %s cannot deliver to %s: %w", n.Name, t.Name, err)
			}
		})
	}
	wg.Wait()
	return out, errors.Join(errs...)
}

func (s NotifyService) testFrom(ctx context.Context, addr string, t *pb.NotifyTarget) error {
	node, err := s.Meta.Notifier(addr)
	if err != nil {
		return err
	}
	rep, err := node.TestTarget(ctx, &pb.TestTargetRequest{Name: t.Name, Id: t.Id, Revision: t.Revision})
	if err != nil {
		return err
	}
	return status.New(status.Kind(rep.Status), rep.Detail)
}
