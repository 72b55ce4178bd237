// This file shows, resumes and removes hosts, and manages their join tokens.

package clusterops

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// HostCopy is a volume's replica on a host.
type HostCopy struct {
	_ struct{} `doc:"a volume's replicas on a host"`

	Volume string `json:"volume" doc:"name of the volume"`
	InSync bool   `json:"inSync" doc:"whether the replica has all acknowledged writes"`
}

// Show returns a host with its attached volumes, VMs and replicas.
func (s HostService) Show(ctx context.Context, name string) (*HostDetail, error) {
	h, err := s.Meta.Host(ctx, name)
	if err != nil {
		return nil, err
	}
	d := &HostDetail{Host: s.ViewHost(h), Volumes: []string{}, VMs: []string{}, Copies: []HostCopy{}, Platform: viewPlatform(h.Host)}
	if !s.Meta.ForTenant() {
		rep := s.PollHosts(ctx, []*pb.HostState{h}, &pb.HostStatusRequest{}).Replies[name]
		d.Program, d.Version = rep.GetProgram(), rep.GetVersion()
	}
	add := func(v *pb.Volume) error {
		if v.HolderHost == name && v.HolderSession != "" {
			d.Volumes = append(d.Volumes, v.Name)
		}
		for _, m := range v.Members {
			if m.Host == name {
				d.Copies = append(d.Copies, HostCopy{Volume: v.Name, InSync: m.InSync})
			}
		}
		return nil
	}
	if err = volumeops.Volumes(s.Session).Each(ctx, volumeops.AllVolumes(), add); err == nil && h.Host.Drained { // it cannot be removed before these have moved too
		err = volumeops.Volumes(s.Session).Each(ctx, volumeops.DeletedVolumes(), add)
	}
	if err != nil {
		return nil, err
	}
	vms, err := s.AllVMs(ctx)
	if err != nil {
		return nil, err
	}
	if !s.Meta.ForTenant() {
		one := []health.Host{d.Host}
		health.Assign(one, vms)
		d.Host = one[0]
	}
	for _, vm := range vms {
		if vm.Host == name {
			d.VMs = append(d.VMs, vm.Name)
		}
	}
	if len(d.VMs) > 0 && vmops.Evacuating(h.Host) {
		if d.Departures, err = s.departures(ctx, name, h.Host.RestartsVms); err != nil && status.Of(err) != status.Permission { // a tenant may not ask
			return nil, err
		}
	}
	return d, nil
}

func (s HostService) setHost(ctx context.Context, op *pb.SetHost) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_SetHost{SetHost: op}})
}

// RevokeToken revokes a join token. token is the token itself, the hash prefix shown in the event
// log, "all", or "-" to read it from standard input.
func (s HostService) RevokeToken(ctx context.Context, token string) error {
	if token == "-" {
		b, err := text.ReadFile(token)
		if err != nil {
			return err
		}
		token = strings.TrimSpace(string(b))
	}
	op := &pb.RevokeToken{}
	if token != "all" {
		sum := sha256.Sum256([]byte(token))
		op.SecretSha256 = sum[:]
		if t, err := keyring.ReadTicket(token); err == nil {
			sum = sha256.Sum256(t.Secret)
		}
		if b, err := hex.DecodeString(token); err == nil && len(b) >= 4 { // the hash prefix shown in the event log
			op.SecretSha256 = b
		}
	}
	return s.Do(ctx, &pb.Command{Op: &pb.Command_RevokeToken{RevokeToken: op}})
}

// HostDetail is the output of `cairn host show -o json`.
type HostDetail struct {
	_ struct{} `doc:"a host with what is on it"`

	health.Host
	Volumes []string   `json:"attached" doc:"volumes that it serves"`
	VMs     []string   `json:"vms" doc:"VMs that are placed on it"`
	Copies  []HostCopy `json:"copies" doc:"volumes with a replica on it"`

	Platform HostPlatform `json:"platform" doc:"what it can run"`
	Version  string       `json:"version,omitempty" doc:"its version of cairn; absent if it does not respond, or is too old to say"`

	Departures []Departure `json:"departures,omitempty" doc:"its VMs, while it is being evacuated"`
}

func (s HostService) maintain(ctx context.Context, op *pb.MaintainHost) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_MaintainHost{MaintainHost: op}})
}

// DrainPlan describes what a drain of the host would move.
func (d *HostDetail) DrainPlan() string {
	live, measured := uint64(0), true
	for _, st := range d.Stores {
		live, measured = live+st.Live, measured && st.Measured()
	}
	parts := []string{"replicas of " + units.Count(len(d.Copies), "volume")}
	if measured {
		parts[0] = ids.FormatSize(live) + " of " + parts[0]
	}
	if len(d.VMs) > 0 {
		parts = append(parts, units.Count(len(d.VMs), "VM"))
	}
	return fmt.Sprintf("host %s: %s to move to other hosts", d.Name, strings.Join(parts, " and "))
}

// Resume ends a host's drain, or its maintenance.
func (s HostService) Resume(ctx context.Context, name string) error {
	h, err := s.Meta.Host(ctx, name)
	if err != nil {
		return err
	}
	if h.Host.AwayUntilUnixNs > 0 {
		return s.maintain(ctx, &pb.MaintainHost{Host: name})
	}
	return s.setHost(ctx, &pb.SetHost{Host: name})
}

// RemoveHost names a host that leaves the cluster.
type RemoveHost struct {
	request.Removes `kind:"host"`

	Name      string `json:"-" path:"name" doc:"name"`
	ForgetKey bool   `json:"-" query:"forgetKey" flag:"forget-key" doc:"remove it although no other host has an encryption key that volumes need"`
}

// Remove removes a host that no longer holds any replica, volume or VM.
func (s HostService) Remove(ctx context.Context, r RemoveHost) error {
	if !r.ForgetKey {
		if err := s.checkKeysStay(ctx, r.Name); err != nil {
			return err
		}
	}
	return s.Do(ctx, &pb.Command{Op: &pb.Command_RemoveHost{RemoveHost: &pb.RemoveHost{Host: r.Name}}})
}

// CreateHostToken describes a join token for hosts.
type CreateHostToken struct {
	request.Acts

	Uses         uint32   `json:"uses,omitempty" flag:"uses" default:"1" doc:"number of hosts that may join with the token"`
	ValidSeconds uint32   `json:"validSeconds,omitempty" flag:"valid,seconds" default:"24h" doc:"lifetime of the token"`
	Host         string   `json:"for,omitempty" flag:"for" doc:"existing host that gets a new key"`
	Keys         []string `json:"keys,omitempty" flag:"keys,list" doc:"encryption keys that the hosts may fetch, instead of the usual ones"`
	NoKeys       bool     `json:"noKeys,omitempty" flag:"no-keys" doc:"let the hosts fetch no encryption key"`
}

// CreateToken creates a join token for hosts and returns it.
func (s HostService) CreateToken(ctx context.Context, r CreateHostToken) (string, error) {
	if r.NoKeys && len(r.Keys) > 0 {
		return "", status.Errorf(status.Invalid, "give either --keys or --no-keys")
	}
	op := &pb.MakeToken{Uses: r.Uses, ValidSeconds: int64(r.ValidSeconds)}
	if r.Host != "" {
		op.Name = keyring.HostName(r.Host)
	}
	permits, err := s.keyPermits(ctx, r)
	if err != nil {
		return "", err
	}
	if token, err := userops.Security(s.Session).JoinToken(ctx, op, permits...); status.Of(err) != status.Unsupported {
		return token, err
	}
	// The cluster has no authentication, so the token is only a random secret.
	var b [24]byte
	_, _ = rand.Read(b[:]) // never fails
	token := config.JoinTokenPrefix + base64.RawURLEncoding.EncodeToString(b[:])
	sum := sha256.Sum256([]byte(token))
	op.SecretSha256 = sum[:]
	if err := s.Do(ctx, &pb.Command{Op: &pb.Command_MakeToken{MakeToken: op}}); err != nil {
		return "", err
	}
	return token, nil
}

func init() { admin.ObjectKinds["host"] = admin.ObjectKind{Read: readHost} }

func readHost(ctx context.Context, s *admin.Session, name string) (any, error) {
	h, err := admin.LookedUp(s.Meta.Host(ctx, name))
	return etag.HostSettings(h), err
}
