// This file tells the cluster which backups other clusters have made, and them what this cluster has retired.

package backupops

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// foundBatch limits the backups in one report.
const foundBatch = 128

// lineageOf returns what the backups of a subject record. stored is nil unless it has been a standby.
func lineageOf(cluster string, s policy.Subject, stored *pb.SubjectLineage, successor string) backup.Lineage {
	l := cmp.Or(stored, policy.FirstLineage(cluster, s.ID))
	return backup.Lineage{ID: l.Id, Generation: l.Generation, Successor: successor}
}

func sourceOf(x *backup.Index, retired string) *pb.SourceBackup {
	if retired == backup.Resumed {
		retired = ""
	}
	kind, vm := x.Document()
	return &pb.SourceBackup{Id: x.Lineage.ID, Generation: x.Lineage.Generation, Successor: x.Lineage.Successor, Cluster: x.ClusterUUID,
		Name: cmp.Or(vm, x.Volume), Vm: kind == backup.DocumentVM, Backup: x.ID, CutUnixNs: x.CutUnixNs, Retired: retired}
}

// sourceScan is what a policy knows of its repository and its cluster.
type sourceScan struct {
	policy     *pb.ProtectionPolicy
	cluster    string
	standbys   map[string]*pb.Standby // by id
	tenants    []*pb.Tenant
	recent     []*backup.Index
	retired    func(*backup.Index) string
	superseded map[*backup.Index]bool // final backups after which their subject may have been used
}

func runStandbyScan(ctx context.Context, run *admin.TaskRun) (any, error) {
	s, err := readSources(ctx, run)
	if err != nil {
		return nil, admin.GiveUp(err) // the next scan is the retry
	}
	found, problem := s.news()
	for batch := range slices.Chunk(found, foundBatch) {
		res, err := reportRun(ctx, run, &pb.ReportRun{Found: batch})
		if err != nil {
			return nil, err
		}
		if res.Detail != "" {
			problem = status.New(status.TooBig, res.Detail)
		}
	}
	return nil, problem
}

func readSources(ctx context.Context, r *admin.TaskRun) (*sourceScan, error) {
	rep, err := Policies(r.Session).one(ctx, r.Task().Policy, false)
	if err != nil {
		return nil, err
	}
	s := &sourceScan{policy: rep.Policies.Policies[0], cluster: rep.ClusterUuid, standbys: map[string]*pb.Standby{}}
	for _, st := range rep.Policies.Standbys {
		s.standbys[st.Standby.Id] = st.Standby
	}
	wasUnreachable := slices.ContainsFunc(rep.Policies.Damaged, func(c *pb.RepositoryCondition) bool { return c.Repository == s.policy.From && c.Problem != "" })
	if rep, err = r.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}}); err != nil {
		return nil, err
	}
	s.tenants = rep.Tenants
	repo, err := Repositories(r.Session).Open(ctx, r.Task().Scope.Repository)
	if err == nil && wasUnreachable {
		err = surveyRepository(ctx, r, repo, surveyRequest{})
	}
	if err != nil {
		return nil, err
	}
	if s.retired, err = repo.Retired(ctx); err != nil {
		return nil, err
	}
	s.recent, err = repo.Recent(ctx, func(x *backup.Index) bool {
		r.Heartbeat()
		return s.enough(x)
	})
	s.superseded = map[*backup.Index]bool{}
	for _, x := range s.newest() {
		if err == nil && x.Lineage.Successor == s.cluster && !s.standbys[x.Lineage.ID].GetActive() {
			s.superseded[x], err = repo.Superseded(ctx, x)
			r.Heartbeat()
		}
	}
	return s, err
}

// newest returns the newest good backup that another cluster has made of each subject, by id.
func (s *sourceScan) newest() map[string]*backup.Index {
	newest := map[string]*backup.Index{}
	for _, x := range slices.SortedFunc(slices.Values(s.recent), backup.ByOrder) {
		if was := newest[x.Lineage.ID]; x.ClusterUUID != s.cluster && (was == nil || backup.ByLineage(was, x) < 0) {
			newest[x.Lineage.ID] = x
		}
	}
	return newest
}

// revoke makes b, the report of x, an ordinary backup if the move that x ends was called off or may have been.
func (s *sourceScan) revoke(b *pb.SourceBackup, x *backup.Index) {
	row := s.standbys[b.Id]
	if b.Successor == "" || row.GetActive() || !s.superseded[x] && s.retired(x) != backup.Resumed {
		return
	}
	b.Successor = ""
	if has := cmp.Or(row.GetApplying(), row.GetApplied()); has.GetBackup() == b.Backup && has.Successor != "" {
		b.CutUnixNs++ // only something later ends ready, and it does so permanently
	}
}

// enough reports whether the older backups in the series of x are of no interest.
func (s *sourceScan) enough(x *backup.Index) bool {
	row := s.standbys[x.Lineage.ID]
	return x.ClusterUUID != s.cluster && x.ClusterUUID == cmp.Or(s.policy.FromCluster, x.ClusterUUID) && x.Lineage.Generation >= row.GetApplied().GetGeneration()
}

// sources returns the reports of the newest backups, by id.
func (s *sourceScan) sources() map[string]*pb.SourceBackup {
	type volumeKey struct{ cluster, name string }
	volumes := map[volumeKey]*backup.Index{}
	for _, x := range slices.SortedFunc(slices.Values(s.recent), backup.ByOrder) {
		volumes[volumeKey{x.ClusterUUID, x.Volume}] = x
	}
	found, claims := map[string]*pb.SourceBackup{}, map[string][]*pb.SourceBackup{}
	for id, x := range s.newest() {
		b, parts := sourceOf(x, s.retired(x)), []*backup.Index{x}
		s.revoke(b, x)
		if has := s.standbys[id].GetApplied(); b.Generation <= has.GetGeneration() && b.CutUnixNs < has.GetCutUnixNs() && b.Name != has.GetName() { // from before a rename
			continue
		}
		for _, part := range x.Parts {
			name, _ := ids.ParseName(part)
			parts = append(parts, cmp.Or(volumes[volumeKey{b.Cluster, name}], x))
		}
		if s.choose(b, parts[min(1, len(x.Parts)):]); !state.ValidSource(b) {
			continue
		}
		if found[id] = b; b.Selected && b.Retired != policy.StandbyDeleted {
			for _, part := range parts {
				claims[part.Volume] = append(claims[part.Volume], b)
			}
		}
	}
	for id, row := range s.standbys {
		if found[id] == nil && row.Policy == s.policy.Name {
			found[id] = &pb.SourceBackup{Id: id, Name: row.Name, Vm: row.Vm, Selected: row.Newest.GetSelected(), Retired: row.Newest.GetRetired()}
		}
	}
	for _, b := range found {
		s.supersede(b, claims)
	}
	return found
}

// supersede treats b as deleted if it has become a VM's disk, or if a newer subject has its name. A volume
// then makes way. claims lists the selected subjects by the names that they use in the repository.
func (s *sourceScan) supersede(b *pb.SourceBackup, claims map[string][]*pb.SourceBackup) {
	name := b.Name
	if b.Vm {
		name = manifestName(name)
	}
	was := s.standbys[b.Id].GetNewest()
	already := b.Backup != "" && was.GetBackup() == b.Backup && was.Name != b.Name // only a new backup brings it back
	if !already && !slices.ContainsFunc(claims[name], func(o *pb.SourceBackup) bool {
		return o.Cluster == cmp.Or(b.Cluster, o.Cluster) && (o.Vm != b.Vm || o.CutUnixNs > b.CutUnixNs)
	}) {
		return
	}
	b.Selected, b.Retired = false, policy.StandbyDeleted
	if id := s.standbys[b.Id].GetSubject().GetVolumeId(); id != 0 {
		b.Name = state.SupersededName(b.Name, id)
	}
}

// choose sets whether the policy selects b, whose volumes have these backups, and which keys it needs.
func (s *sourceScan) choose(b *pb.SourceBackup, parts []*backup.Index) {
	var volumes []*pb.Volume
	for _, x := range parts {
		was := admin.ValueOr(x.Settings, backup.VolumeSettings{})
		volumes = append(volumes, &pb.Volume{Name: x.Volume, Tenant: was.Tenant, Tags: was.Tags})
		if i := slices.IndexFunc(s.tenants, func(t *pb.Tenant) bool { return t.Name == was.Tenant }); i >= 0 {
			was.Key = cmp.Or(s.tenants[i].WrappedBy, was.Key)
		}
		if was.Key != "" && !slices.Contains(b.Keys, was.Key) {
			b.Keys = append(b.Keys, was.Key)
		}
	}
	b.Selected = policy.SelectsSource(s.policy, b, volumes) && (s.standbys[b.Id].GetSubject() != nil || b.Cluster == cmp.Or(s.policy.FromCluster, b.Cluster))
}

// news returns the backups that the cluster has yet to learn of, and what is wrong with the policy's selection.
func (s *sourceScan) news() (news []*pb.SourceBackup, problem error) {
	found, clusters := s.sources(), map[string]bool{}
	for id, b := range found {
		if b.Selected && b.Backup != "" && b.Retired != policy.StandbyDeleted && !s.standbys[id].GetActive() {
			clusters[b.Cluster] = true
		}
	}
	problem = s.checkFound(found)
	for _, id := range slices.Sorted(maps.Keys(found)) {
		switch b, row := found[id], proto.CloneOf(s.standbys[id]); {
		case row != nil:
			if policy.Observe(row, s.policy.Name, b); row.Subject == nil || !row.Active && row.Name != b.Name || !proto.Equal(row, s.standbys[id]) {
				news = append(news, b)
			}
		case strings.HasPrefix(id, s.cluster): // it may be active here
			news = append(news, b)
		case !b.Selected || b.Retired == policy.StandbyDeleted:
		case len(clusters) > 1 && s.policy.FromCluster == "":
			problem = status.Errorf(status.Conflict, "repository %s has backups of several clusters (%s), so no standby is added: choose one with `cairn protect set %s --from-cluster ID`",
				s.policy.From, units.Some(slices.Sorted(maps.Keys(clusters))), s.policy.Name)
		default:
			news = append(news, b)
		}
	}
	return news, problem
}

// checkFound fails if the policy names what the repository lacks, or can follow none of its backups.
func (s *sourceScan) checkFound(found map[string]*pb.SourceBackup) error {
	known := map[string]bool{}
	for _, b := range found {
		known[b.Name], known[b.Cluster] = true, true
	}
	for _, row := range s.standbys {
		known[row.Name] = true
	}
	missing := slices.DeleteFunc(slices.Concat(s.policy.Selector.Vms, s.policy.Selector.Volumes), func(name string) bool { return known[name] })
	switch from := s.policy.FromCluster; {
	case len(found) == 0 && slices.ContainsFunc(s.recent, func(x *backup.Index) bool {
		return x.ClusterUUID != s.cluster && (x.VM == "" && x.VolumeID != 0 || len(x.Parts) > 0)
	}):
		missing = []string{"any volume or VM"}
	case len(found) > 0 && from != "" && !known[from]:
		missing = []string{"cluster " + from}
	case len(missing) == 0:
		return nil
	}
	return status.Errorf(status.NotFound, "repository %s has no good backup of %s that a standby can follow: make one in the source cluster, with this release or a later one", s.policy.From, units.Some(missing))
}

// reportRival reports another cluster's newest backup of the subject of this cluster's backup, named VOLUME@ID.
func (w *policyRun) reportRival(c *catalog, name string) error {
	own := c.find(w.ctx, name)
	if own == nil || own.Lineage.ID == "" {
		return nil
	}
	others := slices.DeleteFunc(c.complete(w.ctx, own.Volume), func(x *backup.Index) bool { return x.Lineage.ID != own.Lineage.ID || x.ClusterUUID == w.cluster })
	if len(others) == 0 {
		return nil
	}
	retired, err := w.repo.Retired(w.ctx)
	if x := slices.MaxFunc(others, backup.ByLineage); err == nil {
		_, err = reportRun(w.ctx, w.TaskRun, &pb.ReportRun{Found: []*pb.SourceBackup{sourceOf(x, retired(x))}})
	}
	return err
}

func runRetire(ctx context.Context, run *admin.TaskRun) (any, error) {
	var args policy.StandbyTask
	cluster, err := Backups(run.Session).clusterUUID(ctx)
	if err = cmp.Or(err, run.Arguments(&args)); err != nil {
		return nil, err
	}
	repo, err := Repositories(run.Session).Open(ctx, run.Task().Scope.GetRepository())
	if err == nil {
		err = repo.Retire(ctx, cluster, backup.Lineage{ID: args.ID, Generation: args.Generation}, run.Task().CreatedUnixNs, args.Retired)
	}
	return nil, Repositories(run.Session).outsideCause(err)
}
