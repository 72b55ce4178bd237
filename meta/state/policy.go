// This file stores protection policies. Package meta/policy has their rules, and policy_run.go
// applies what the leader and the workers report.
//
//	p name               pb.ProtectionPolicy
//	f policy 0 subject   pb.Protection

package state

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const tPolicy, tProtection = 'p', 'f'

// Limits of policies.
const (
	MaxPolicies       = 1024
	MaxTenantPolicies = 16
)

// policyChanges counts users' changes and requests, so that the leader can act on them at once.
const policyChanges = "policy-changes"

// PolicyChanges returns a number that rises when a user changes a policy or asks for a run.
func PolicyChanges(kv KV) uint64 { return u64(kv.Get(key(tMeta, policyChanges))) }

// PolicyByName returns a policy, or nil.
func PolicyByName(kv KV, name string) *pb.ProtectionPolicy {
	return one[pb.ProtectionPolicy](kv, key(tPolicy, name))
}

// Policies returns all policies, ordered by name.
func Policies(kv KV) []*pb.ProtectionPolicy {
	return all[pb.ProtectionPolicy](kv, key(tPolicy), nil, 0)
}

// HasPolicies reports whether any policy exists.
func HasPolicies(kv KV) bool { return hasPrefix(kv, key(tPolicy)) }

// HasSchedules reports whether a policy or a repository's sweep waits for cluster time to pass.
func HasSchedules(kv KV) bool { return HasPolicies(kv) || hasPrefix(kv, repositoryKey("")) }

func hasPrefix(kv KV, prefix []byte) (has bool) {
	kv.Scan(prefix, nil, func(_, _ []byte) bool {
		has = true
		return false
	})
	return has
}

// NoPolicy returns the error for an unknown policy.
func NoPolicy(name string) error {
	return status.Errorf(status.NotFound, "there is no policy %q: `cairn protect ls` lists them", name)
}

func protectionKey(name string, s *pb.PolicySubject) []byte {
	return key(tProtection, name, "\x00", policy.Key(s))
}

// Protections returns a policy's records.
func Protections(kv KV, name string) []*pb.Protection {
	return all[pb.Protection](kv, key(tProtection, name, "\x00"), nil, 0)
}

func (a *apply) protection(name string, s *pb.PolicySubject) *pb.Protection {
	return cmp.Or(one[pb.Protection](a.kv, protectionKey(name, s)), policy.NewRecord(name, s, a.clock))
}

func (a *apply) putProtection(r *pb.Protection) {
	if r.Revision++; !r.NeedsFull {
		r.Damage = ""
	}
	put(a.kv, protectionKey(r.Policy, r.Subject), r)
}

// Inventory returns what policies select from.
func Inventory(kv KV) (inv policy.Inventory) {
	byName := map[string]*pb.Volume{}
	EachVolume(kv, func(v *pb.Volume) {
		if beingRestored(kv, v) && owningStandby(kv, v.Owner) == nil { // it stays protected
			v.Owner = ""
		}
		if v.DeletedUnixNs == 0 && v.Owner == "" {
			inv.Volumes, byName[v.Name] = append(inv.Volumes, WithOriginKeys(kv, v)), v
			byName[idName(v.Id)] = v // older versions stored a VM's disk id:N as it was typed
		}
	})
	for _, vm := range VMs(kv) {
		if vm.Owner == "" || inPlace(owningTask(kv, vm.Owner)) && owningStandby(kv, vm.Owner) == nil {
			inv.VMs = append(inv.VMs, vmSubject(vm, func(name string) *pb.Volume { return byName[name] }))
		}
	}
	return inv
}

func vmSubject(vm *pb.VM, find func(name string) *pb.Volume) policy.Subject {
	var volumes []*pb.Volume
	for _, name := range VolumesOf(vm) {
		if v := find(name); v != nil {
			volumes = append(volumes, v)
		}
	}
	return policy.OfVM(vm, volumes)
}

// SubjectOf returns a subject even if it is deleted, as long as it can be undeleted.
func SubjectOf(kv KV, s *pb.PolicySubject) (_ policy.Subject, exists bool) {
	switch {
	case s.GetMetadata():
		return policy.Metadata(), true
	case s.GetStandby() != "" && FormatOf(kv) >= StandbyFormat:
		return policy.Subject{ID: &pb.PolicySubject{Standby: s.Standby}}, s.Standby == policy.Scan || StandbyByID(kv, s.Standby) != nil
	case s.GetVm() == "":
		if v := VolumeByID(kv, s.GetVolumeId()); v != nil {
			return policy.OfVolume(v), true
		}
		return policy.Subject{}, false
	}
	if vm := VMByName(kv, s.Vm); vm != nil && vm.CreatedUnixNs == s.VmCreatedUnixNs {
		return vmSubject(vm, func(name string) *pb.Volume { return VolumeByName(kv, name) }), true
	}
	for _, d := range all[pb.DeletedVM](kv, key(tDeletedVM), nil, 0) {
		if d.Vm.Name == s.Vm && d.Vm.CreatedUnixNs == s.VmCreatedUnixNs {
			return policy.OfVM(d.Vm, nil), true
		}
	}
	return policy.Subject{}, false
}

// CheckBackupOf returns an error if a policy may not back a subject up to its repository.
func CheckBackupOf(kv KV, p *pb.ProtectionPolicy, s policy.Subject) error {
	if err := MayUseRepository(kv, p.Repository, p.Tenant, s.Volumes...); err != nil {
		return err
	}
	r := RepositoryByName(kv, p.Repository)
	if s.ID.Metadata && r.Tenant != "" {
		return status.Errorf(status.Permission, "repository %s belongs to tenant %s, whose users must not read the cluster's metadata: choose another repository", r.Name, r.Tenant)
	}
	return policy.CheckEncryption(s, r.Name, r.Encrypted)
}

// CheckSelection refuses a new selection or repository of a policy if one of its subjects may not go
// into that repository. It reads every volume, so the leader calls it instead of the state machine.
// Each run checks its own subject again.
func CheckSelection(kv KV, p *pb.ProtectionPolicy) error {
	old := PolicyByName(kv, p.GetName())
	if p.GetRepository() == "" || policy.Check(p) != nil || old.GetRepository() == p.Repository && proto.Equal(old.Selector, p.Selector) {
		return nil
	}
	subjects, _ := policy.Select(p, Inventory(kv))
	for _, s := range subjects {
		if err := CheckBackupOf(kv, p, s); err != nil {
			return err
		}
	}
	return nil
}

func (a *apply) putPolicy(op *pb.PutPolicy) (*pb.Result, error) {
	p := proto.CloneOf(cmp.Or(op.GetPolicy(), &pb.ProtectionPolicy{}))
	old := PolicyByName(a.kv, p.Name)
	switch {
	case !validName(p.Name):
		return nil, badName("policy", p.Name)
	case old != nil && p.Revision == 0:
		return nil, status.Errorf(status.Exists, "policy %s already exists: choose another name", p.Name)
	case p.Revision != 0 && (old == nil || old.Tenant != p.Tenant):
		return nil, NoPolicy(p.Name)
	case old.GetRevision() != p.Revision:
		return nil, status.Errorf(status.Conflict, "policy %s was changed meanwhile: run the command again", p.Name)
	}
	if err := policy.Check(p); err != nil {
		return nil, err
	}
	if err := cmp.Or(a.checkNameFree("policy", p.Name, old != nil), checkSelectorNames(p.Selector), a.checkPolicyRepository(p), a.checkFollower(p, old), a.checkPolicyRoom(p, old)); err != nil {
		return nil, err
	}
	p.Revision, p.ChangedClockNs, p.Former = next(a.kv, policyChanges), a.clock, policy.Former(old, p, a.clock)
	put(a.kv, key(tPolicy, p.Name), p)
	switch {
	case old == nil:
		a.event("policy %s created", p.Name)
	case p.Former.GetUntilClockNs() > old.Former.GetUntilClockNs():
		a.event("policy %s changed: its retention gets shorter at %s", p.Name, stamp(a.now+int64(policy.ShorterAfter)))
	case p.Paused && !old.Paused:
		a.event("policy %s paused", p.Name)
	case old.Paused && !p.Paused:
		a.event("policy %s resumed", p.Name)
	default:
		a.event("policy %s changed", p.Name)
	}
	return &pb.Result{Policy: p}, nil
}

func checkSelectorNames(s *pb.PolicySelector) error {
	err := checkTags(s.Tags)
	for _, name := range slices.Concat(s.Volumes, s.Without) {
		err = cmp.Or(err, CheckName("volume", name))
	}
	for _, name := range s.Vms {
		err = cmp.Or(err, CheckName("VM", name))
	}
	if s.Tenant != "" {
		err = cmp.Or(err, CheckName("tenant", s.Tenant))
	}
	return err
}

func (a *apply) checkPolicyRepository(p *pb.ProtectionPolicy) error {
	if p.Repository == "" {
		return nil
	}
	if err := MayUseRepository(a.kv, p.Repository, p.Tenant); err != nil {
		return err
	}
	if err := CheckLockFits(RepositoryByName(a.kv, p.Repository), p); err != nil {
		return err
	}
	if p.Selector.Metadata {
		return CheckBackupOf(a.kv, p, policy.Metadata())
	}
	return nil
}

// CheckLockFits fails if a repository's Object Lock would keep more backups than one of the policies
// that use it can track.
func CheckLockFits(r *pb.Repository, policies ...*pb.ProtectionPolicy) error {
	for _, p := range policies {
		if p.Repository != r.Name {
			continue
		}
		if locked := r.LockSeconds / p.BackupEverySeconds; locked > policy.MaxBackups {
			return status.Errorf(status.TooBig, "the Object Lock of repository %s would keep %d backups of each volume, and the limit is %d: raise --backup-every of policy %s, or choose a shorter lock",
				r.Name, locked, policy.MaxBackups, p.Name)
		}
	}
	return nil
}

func (a *apply) checkPolicyRoom(p, old *pb.ProtectionPolicy) error {
	if old != nil {
		return nil
	}
	others := Policies(a.kv)
	if len(others) >= MaxPolicies {
		return status.Errorf(status.TooBig, "the limit of %d policies has been reached: remove one with `cairn protect rm`", MaxPolicies)
	}
	theirs := slices.DeleteFunc(others, func(o *pb.ProtectionPolicy) bool { return o.Tenant != p.Tenant })
	if p.Tenant != "" && len(theirs) >= MaxTenantPolicies {
		return status.Errorf(status.TooBig, "tenant %s has reached the limit of %d policies: remove one with `cairn protect rm`", p.Tenant, MaxTenantPolicies)
	}
	return nil
}

// deletePolicy forgets the policy's recovery points, so a later policy of the same name never expires
// them.
func (a *apply) deletePolicy(op *pb.DeletePolicy) (*pb.Result, error) {
	p := PolicyByName(a.kv, op.Name)
	if p == nil {
		return nil, NoPolicy(op.Name)
	}
	for _, r := range Protections(a.kv, p.Name) {
		a.forgetProtection(r)
	}
	a.unfollow(p.Name)
	a.kv.Delete(key(tPolicy, p.Name))
	next(a.kv, policyChanges)
	a.event("policy %s removed; its snapshots and backups stay", p.Name)
	return &pb.Result{}, nil
}

// checkNoPolicy refuses to remove what a policy depends on.
func (a *apply) checkNoPolicy(what string, uses func(*pb.ProtectionPolicy) bool) error {
	for _, p := range Policies(a.kv) {
		if uses(p) {
			return status.Errorf(status.Held, "policy %s depends on %s: change the policy with `cairn protect set %[1]s`, or remove it first", p.Name, what)
		}
	}
	return nil
}

func (a *apply) requestRun(op *pb.RequestRun) (*pb.Result, error) {
	p := PolicyByName(a.kv, op.Policy)
	switch {
	case p == nil:
		return nil, NoPolicy(op.Policy)
	case TasksPaused(a.kv):
		return nil, status.Errorf(status.Held, "all policies are paused, because the metadata was restored from a backup: resume them with `cairn task resume`")
	case op.Drill && p.Repository == "":
		return nil, status.Errorf(status.Invalid, "policy %s makes no backups, so there is nothing to drill: give it a repository with `cairn protect set %[1]s --to`", p.Name)
	case len(op.Subjects) > policy.MaxNames:
		return nil, status.Errorf(status.TooBig, "one request can name at most %d volumes and VMs", policy.MaxNames)
	}
	var subjects []*pb.PolicySubject
	for _, id := range op.Subjects {
		s, exists := SubjectOf(a.kv, id)
		if !exists || p.Tenant != "" && s.Tenant != p.Tenant || Follows(a.kv, p) != (s.ID.Standby != "") {
			return nil, status.Errorf(status.NotFound, "a volume or VM of policy %s no longer exists: run the command again", p.Name)
		}
		subjects = append(subjects, s.ID)
	}
	for _, id := range subjects {
		r := a.protection(p.Name, id)
		if op.Drill {
			r.Drill.Requested = true
		} else {
			r.Run.Requested = true
		}
		a.putProtection(r)
	}
	next(a.kv, policyChanges)
	return &pb.Result{}, nil
}

// putPolicy restricts a tenant user to the tenant's policies.
func (s scope) putPolicy(op *pb.PutPolicy) error {
	p := op.GetPolicy()
	if p == nil {
		return s.adminOnly("this")
	}
	if p.Tenant = s.tenant; p.Revision == 0 {
		return s.name("policy", p.Name)
	}
	return nil // the handler finds only a policy of the same tenant
}

func (s scope) policy(name string) error {
	if PolicyByName(s.kv, name).GetTenant() != s.tenant {
		return NoPolicy(name)
	}
	return nil
}

// ChangesMetadataBackup reports whether a command changes or removes a policy that backs up the
// metadata, or creates one. For a tenant's users the cluster's policies do not exist.
func ChangesMetadataBackup(kv KV, cmd *pb.Command, tenant string) bool {
	p := cmd.GetPutPolicy().GetPolicy()
	name := cmp.Or(p.GetName(), cmd.GetDeletePolicy().GetName())
	return p.GetSelector().GetMetadata() || tenant == "" && PolicyByName(kv, name).GetSelector().GetMetadata()
}
