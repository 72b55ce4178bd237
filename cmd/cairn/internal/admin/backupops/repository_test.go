package backupops

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// hostKeys returns a host's key "default", whose bytes count up from first.
func hostKeys(t *testing.T, first byte) []vault.Key {
	key := make([]byte, vault.KeyBytes)
	for i := range key {
		key[i] = first + byte(i)
	}
	file := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(file, fmt.Appendf(nil, "cairn-key-1 %x\n", key), 0o600); err != nil {
		t.Fatal(err)
	}
	return []vault.Key{{Name: vault.Default, File: file}}
}

// The fixture pins the stored format. Secrets open only with the host's key, and only for their row.
func TestRepositorySecrets(t *testing.T) {
	ctx, keys, row := t.Context(), vault.New(hostKeys(t, 0)), &pb.Repository{}
	raw, err := os.ReadFile("testdata/repository-secrets-1.json")
	if err == nil {
		err = protojson.Unmarshal(raw, row)
	}
	if err != nil {
		t.Fatal(err)
	}
	want := repoSecrets{S3Credentials{AccessKey: "access", SecretKey: "secret"}, []byte("0123456789abcdef")}
	for _, from := range []string{"the fixture", "this version"} {
		if got, err := openSecrets(ctx, keys, row); err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("%s: %+v, %v", from, got, err)
		}
		if err := sealSecrets(ctx, keys, row, want); err != nil || bytes.Contains(row.Secrets.Sealed, []byte("secret")) {
			t.Fatalf("sealed as %q, %v", row.Secrets.Sealed, err)
		}
	}
	for what, change := range map[string]func(*pb.Repository){
		"URL":        func(r *pb.Repository) { r.Url += "x" },
		"endpoint":   func(r *pb.Repository) { r.Endpoint = "https://other.example" },
		"id":         func(r *pb.Repository) { r.Id = "4567" },
		"encryption": func(r *pb.Repository) { r.Encrypted = false },
		"secrets":    func(r *pb.Repository) { r.Secrets = nil },
	} {
		changed := proto.CloneOf(row)
		change(changed)
		if got, err := openSecrets(ctx, keys, changed); err == nil {
			t.Errorf("with another %s the secrets open: %+v", what, got)
		}
	}
	if _, err := openSecrets(ctx, vault.New(hostKeys(t, 1)), row); status.Of(err) != status.Unavailable || !strings.Contains(err.Error(), "repo set offsite --url") {
		t.Errorf("with another host key: %v", err)
	}
}

// fakeHost runs operations as a host's process does.
type fakeHost struct {
	t     *testing.T
	keys  []vault.Key
	row   *pb.Repository
	admin bool // the caller
}

func (h *fakeHost) output(allowed RepoAccess, op string, arguments any) *bytes.Buffer {
	h.t.Helper()
	args, err1 := json.Marshal(arguments)
	request, err2 := json.Marshal(repoRequest{Arguments: args})
	row, err3 := proto.Marshal(h.row)
	job, err4 := json.Marshal(RepositoryJob{Allowed: allowed, Admin: h.admin, Operation: op, Request: request, Repository: row, Keys: h.keys})
	var out bytes.Buffer
	for _, err := range []error{err1, err2, err3, err4, ServeRepositoryJob(h.t.Context(), bytes.NewReader(job), &out)} {
		if err != nil {
			h.t.Fatal(err)
		}
	}
	return &out
}

func (h *fakeHost) ask(allowed RepoAccess, op string, arguments, result any) error {
	return RepoRef{Session: &admin.Session{Say: h.t.Logf}}.readFrames(h.output(allowed, op, arguments), "host-1", nil, result)
}

// register creates an unencrypted repository in a directory.
func (h *fakeHost) register(dir string) *pb.Repository {
	h.t.Helper()
	row := &pb.Repository{Name: "nas", Url: dir}
	encoded, err := proto.Marshal(row)
	if err == nil {
		err = h.ask(RepoSetUp, "register", repoSetup{Row: encoded, Create: true}, &encoded)
	}
	if err == nil {
		err = proto.Unmarshal(encoded, row)
	}
	if err != nil {
		h.t.Fatal(err)
	}
	return row
}

func (h *fakeHost) addBackup(x *backup.Index) {
	h.t.Helper()
	repo, err := openRegistered(h.t.Context(), nil, h.row, repoRequest{}.AsOf)
	if err == nil {
		err = repo.Begin(h.t.Context(), x)
	}
	if err == nil {
		err = repo.Create(h.t.Context(), x, nil, nil, nil, func(int64) {})
	}
	if err != nil {
		h.t.Fatal(err)
	}
}

func TestRepositoryOperationsOnAHost(t *testing.T) {
	h := &fakeHost{t: t}
	h.row = h.register(t.TempDir())
	h.addBackup(&backup.Index{Volume: "acme.db", ID: "1", Policy: "prod", Settings: &backup.VolumeSettings{Tenant: "acme"}})
	h.addBackup(&backup.Index{Volume: "pay", ID: "1", Settings: &backup.VolumeSettings{}})
	listed := func() (names string) {
		var all []Backup
		if err := h.ask(RepoList, "list", backupQuery{}, &all); err != nil {
			t.Fatal(err)
		}
		for _, b := range all {
			names += b.Name() + " "
		}
		return names
	}
	fails := func(want status.Kind, allowed RepoAccess, op string, arguments any) {
		t.Helper()
		if err := h.ask(allowed, op, arguments, new(any)); status.Of(err) != want {
			t.Errorf("%s %+v: %v, want %v", op, arguments, err, want)
		}
	}
	fails(status.Permission, RepoList, "expire", expiry{Names: []string{"pay@1"}})
	fails(status.Permission, RepoUse, "register", repoSetup{})
	fails(status.Unsupported, RepoSetUp, "of a later version", nil)
	fails(status.Invalid, RepoList, "list", backupQuery{Name: "../.."})
	fails(status.NotFound, RepoUse, "expire", expiry{Names: []string{"pay@1", "pay@2"}})
	fails(status.Held, RepoUse, "expire", expiry{Names: []string{"acme.db@1"}, Kept: []string{"acme.db@1"}})
	if got := listed(); got != "acme.db@1 pay@1 " {
		t.Errorf("after refused deletions the backups are %s", got)
	}

	h.row.Tenant = "acme"
	for _, op := range []string{"find", "verify", "export"} {
		fails(status.NotFound, RepoUse, op, backupQuery{Name: "pay"})
	}
	fails(status.NotFound, RepoUse, "expire", expiry{Names: []string{"pay@1"}})
	if got := listed(); got != "acme.db@1 " {
		t.Errorf("the tenant's repository lists %s", got)
	}

	whole := h.output(RepoList, "list", backupQuery{}).Bytes()
	for n := range len(whole) {
		if err := (RepoRef{Session: &admin.Session{}}).readFrames(bytes.NewReader(whole[:n]), "host-1", nil, new(any)); status.Of(err) != status.Unavailable {
			t.Fatalf("output that ends after %d of %d bytes: %v", n, len(whole), err)
		}
	}

	// A bare mount point, a missing directory and another disk are not the repository, and stay untouched.
	empty := t.TempDir()
	for _, h.row.Url = range []string{empty, filepath.Join(empty, "below"), h.register(t.TempDir()).Url} {
		fails(status.Unavailable, RepoList, "check", nil)
	}
	if left, err := os.ReadDir(empty); err != nil || len(left) > 0 {
		t.Errorf("the mount point holds %v, %v", left, err)
	}
}

func TestDocumentsThroughAHost(t *testing.T) {
	h := &fakeHost{t: t}
	h.row = h.register(t.TempDir())
	meta, web := backup.DocumentName(backup.DocumentMeta, "c"), backup.DocumentName(backup.DocumentVM, "web")
	h.addBackup(&backup.Index{Volume: meta, ID: "1"})
	for _, h.admin = range []bool{false, true} {
		for _, err := range []error{h.ask(RepoUse, "export", backupQuery{Name: meta}, new(any)), h.ask(RepoUse, "expire", expiry{Names: []string{meta + "@1"}}, new(any))} {
			if h.admin && err != nil || !h.admin && status.Of(err) != status.Permission {
				t.Errorf("a metadata backup for an administrator (%t): %v", h.admin, err)
			}
		}
	}
	if err := (RestoreBackup{Backup: meta + "@1", Name: "v"}).check(); status.Of(err) != status.Invalid {
		t.Errorf("a metadata backup is restored as a volume: %v", err)
	}

	h.addBackup(&backup.Index{Volume: web, ID: "1", CutUnixNs: 1, ClusterUUID: "own"})
	h.addBackup(&backup.Index{Volume: web, ID: "2", CutUnixNs: 2, ClusterUUID: "other"})
	if err := h.ask(RepoList, "find", backupQuery{Name: web, Cluster: new("own")}, new(any)); status.Of(err) != status.Conflict {
		t.Errorf("the newest backup of a VM is another cluster's: %v", err)
	}
}

// A new repository is created only with a secret that the user has.
func TestSecretsOfANewRegistration(t *testing.T) {
	phrase, shown := backup.NewRecoveryPhrase(), ""
	confirm := func(_ context.Context, phrase string) error { shown = phrase; return nil }
	given := func(text string) RepoConnection { return RepoConnection{Passphrase: text} }
	encrypted, plain := locationState{true, true}, locationState{Exists: true}
	for what, c := range map[string]struct {
		r     AddRepository
		found locationState
		want  status.Kind
		makes bool // a new key
	}{
		"confirmed":                {AddRepository{Confirm: confirm}, locationState{}, status.OK, true},
		"not confirmed":            {AddRepository{Confirm: func(context.Context, string) error { return status.Invalid }}, locationState{}, status.Invalid, false},
		"no terminal":              {AddRepository{}, locationState{}, status.Invalid, false},
		"a script":                 {AddRepository{RepoConnection: given("some long words")}, locationState{}, status.OK, true},
		"wrong place for a phrase": {AddRepository{RepoConnection: given(phrase), Confirm: confirm}, locationState{}, status.NotFound, false},
		"after a disaster":         {AddRepository{RepoConnection: given(phrase)}, encrypted, status.OK, false},
		"existing, no phrase":      {AddRepository{}, encrypted, status.Permission, false},
		"unexpectedly plain":       {AddRepository{RepoConnection: given(phrase)}, plain, status.Conflict, false},
		"unexpectedly encrypted":   {AddRepository{Unencrypted: true}, encrypted, status.Conflict, false},
		"plain":                    {AddRepository{Unencrypted: true}, plain, status.OK, false},
	} {
		var setup repoSetup
		err := c.r.chooseSecrets(t.Context(), &pb.Repository{Url: "/mnt/backup"}, c.found, &setup)
		if status.Of(err) != c.want || err == nil && ((setup.NewPhrase != "") != c.makes || setup.Create == c.found.Exists) {
			t.Errorf("%s: %+v, %v", what, setup, err)
		}
		if what == "confirmed" && setup.NewPhrase != shown {
			t.Errorf("the user has confirmed %s, and the key is %s", shown, setup.NewPhrase)
		}
	}
}

func backupOf(l *pb.Layer) *backup.Index {
	return &backup.Index{Volume: "db", VolumeID: 7, ID: l.Name, Snapshot: l.Name, CutUnixNs: l.CreatedUnixNs}
}

// A backup builds on whichever snapshot it can, and deletes only the bases of its own repository.
func TestBasesOfBackups(t *testing.T) {
	const here, there = "backup:aa.1", "backup:bb.2"
	layers := []*pb.Layer{
		admintest.SnapshotLayer(1, "removed", here), admintest.SnapshotLayer(2, "previous", here), admintest.SnapshotLayer(3, "prod-1", "policy:prod"),
		admintest.SnapshotLayer(4, "elsewhere", there), admintest.SnapshotLayer(5, "running", here), admintest.SnapshotLayer(6, "users", ""),
		admintest.SnapshotLayer(7, "new", "task:1"), admintest.SnapshotLayer(8, "later", here),
	}
	o := backupSource{v: &pb.Volume{Id: 7, Name: "db", Layers: layers},
		Complete: []*backup.Index{backupOf(layers[1]), backupOf(layers[2]), backupOf(admintest.SnapshotLayer(6, "deleted", here)), backupOf(layers[7])},
		others:   []*backup.Index{backupOf(layers[4])}}
	x := o.newIndex("new", layers[6], false)
	if x.Base != "prod-1" || o.newIndex("new", layers[6], true).Base != "" {
		t.Errorf("the base is %q", x.Base)
	}
	var deleted []string
	for _, l := range layers[:6] {
		if isBase(l) && o.obsolete(l, here, x) {
			deleted = append(deleted, l.Name)
		}
	}
	if fmt.Sprint(deleted) != "[removed previous]" {
		t.Errorf("it deletes %v", deleted)
	}
	// Without an id, a snapshot that is newer than the base may be that of another disk at this place.
	if o.obsolete(admintest.SnapshotLayer(4, "other-disk", "backup:aa"), "backup:aa", x) || !o.obsolete(admintest.SnapshotLayer(1, "removed", "backup:aa"), "backup:aa", x) {
		t.Error("a repository without an id deletes the wrong snapshots")
	}
}

// A repository in the working directory does not hide a registered name.
func TestDirectoryOrRegisteredName(t *testing.T) {
	t.Chdir(t.TempDir())
	if _, err := OpenRepo(t.Context(), "backups", true, nil); err != nil {
		t.Fatal(err)
	}
	for arg, want := range map[string]bool{"offsite": true, "repo:backups": true, "backups": true, "./offsite": false, "offsite/": false, "s3://offsite": false} {
		if MayBeRegistered(arg) != want {
			t.Errorf("%s may be registered: %t", arg, !want)
		}
	}
}

func TestLockIsNotRemovedWithANewLocation(t *testing.T) {
	r := SetRepository{Name: "r", LockSeconds: new(uint32), URL: "/mnt/backup"}
	err := RepositoryService{}.setSecrets(t.Context(), &pb.Repository{Name: "r", LockSeconds: 3600}, r)
	if status.Of(err) != status.Invalid || !strings.Contains(err.Error(), "cannot be removed") {
		t.Error(err)
	}
}

// Somebody with access to the storage has given the repository a lock period.
func TestUnregisteredLockIsNotAdopted(t *testing.T) {
	h, dir := &fakeHost{t: t, keys: hostKeys(t, 0)}, t.TempDir()
	h.row = h.register(dir)
	file := filepath.Join(dir, "cairn-backup")
	record, err := os.ReadFile(file)
	body, _, _ := strings.Cut(string(record), `,"sha256":`)
	body += `,"lockSeconds":86400`
	row, err2 := proto.Marshal(h.row)
	if err := errors.Join(err, err2, os.WriteFile(file, fmt.Appendf(nil, "%s,\"sha256\":\"%x\"}\n", body, sha256.Sum256([]byte(body))), 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, stored := range []bool{false, true} {
		err := h.ask(RepoSetUp, "register", repoSetup{Row: row, Stored: stored}, new([]byte))
		if status.Of(err) != status.Conflict || !strings.Contains(err.Error(), "--lock") {
			t.Errorf("with stored secrets %v: %v", stored, err)
		}
	}
}

// Later attempts of a sweep must not abandon restores that have begun since the command.
func TestSweepAbandonsOnlyOnce(t *testing.T) {
	h, m := &fakeHost{t: t, keys: hostKeys(t, 0)}, admintest.NewTaskMeta(t, state.FeatureTasks)
	h.row = h.register(t.TempDir())
	m.Answer(&pb.QueryReply{ClusterUuid: "own", Repositories: []*pb.Repository{h.row}})
	var said []string
	s := m.Session(nil)
	s.Say = func(format string, args ...any) { said = append(said, fmt.Sprintf(format, args...)) }
	s.TaskRun = admin.NewTaskRun(s, &pb.Task{Arguments: []byte(`{"abandon":true}`), Scope: &pb.TaskScope{Repository: "nas"}})
	for attempt, want := range []bool{true, false} {
		said = nil
		if _, err := runSweep(t.Context(), s.TaskRun); err != nil || strings.Contains(fmt.Sprint(said), "abandoned") != want {
			t.Errorf("attempt %d: %q, %v", attempt+1, said, err)
		}
	}
}

// The manifest and all remaining objects are intact, but the VM cannot be restored.
func TestVerifyReportsAVMBackupThatLacksAVolume(t *testing.T) {
	ctx := t.Context()
	dir, err := backup.OpenDir(t.TempDir(), true)
	if err != nil {
		t.Fatal(err)
	}
	repo, err := backup.Init(ctx, dir, backup.InitOptions{})
	if err != nil {
		t.Fatal(err)
	}
	tpm := &backup.Index{Volume: "web-tpm", ID: "1", VM: "web", SizeBytes: 4096}
	manifest := &backup.Index{Volume: manifestName("web"), ID: "1", VM: "web", Parts: []string{tpm.Name()}}
	if err := errors.Join(repo.Begin(ctx, tpm), repo.Create(ctx, tpm, nil, nil, bytes.NewReader(nil), func(int64) {}), repo.PutDocument(ctx, manifest, []byte("{}"))); err != nil {
		t.Fatal(err)
	}
	ref, names := RepoRef{Session: admintest.NewTaskMeta(t).Session(nil), Repo: repo}, []string{"", manifest.Volume, manifest.Name()}
	ref.Progress = func(string, int64) admin.Progress { return volumeops.HiddenProgress{} }
	for _, name := range names {
		if v, err := ref.Verify(ctx, name); err != nil || v.Backups != 2 {
			t.Errorf("%q while it is complete: %+v, %v", name, v, err)
		}
	}
	if err := dir.List(ctx, "volumes/web-tpm/", func(index string) error { return dir.Put(ctx, index, []byte("damaged")) }); err != nil {
		t.Fatal(err)
	}
	if v, err := ref.Verify(ctx, manifest.Volume); status.Of(err) != status.Corrupt || v == nil || len(v.Bad) != 1 {
		t.Errorf("with a damaged index of its TPM state: %+v, %v", v, err)
	}
	if err := repo.Expire(ctx, tpm.Name()); err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		v, err := ref.Verify(ctx, name)
		if status.Of(err) != status.Corrupt || !strings.HasSuffix(err.Error(), " web@1`") || len(v.Bad) != 1 || !strings.Contains(v.Bad[0].Why, tpm.Name()) {
			t.Errorf("%q without its TPM state: %+v, %v", name, v, err)
		}
	}
}

func TestHintOfAWaitingTaskIsGivenOnce(t *testing.T) {
	s := &admin.Session{TaskRun: admin.NewTaskRun(nil, &pb.Task{Scope: &pb.TaskScope{Repository: "nas"}})}
	storage := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "<Error><Code>InvalidAccessKeyId</Code></Error>", http.StatusForbidden)
	}))
	defer storage.Close()
	b, err := backup.OpenS3With("s3://disks", backup.S3Config{Endpoint: storage.URL, Region: "here", AccessKey: "old", SecretKey: "expired"})
	if err != nil {
		t.Fatal(err)
	}
	ofVolume := Repositories(s).outsideCause(b.Put(t.Context(), "piece", []byte("data")))
	err = Repositories(s).outsideCause(fmt.Errorf("VM web: %w", ofVolume))
	if !admin.IsPostponed(err) || strings.Count(status.Plain(err), "cairn repo set nas --credentials") != 1 {
		t.Error(err)
	}
}

func TestRegisteringCreatesNoParentDirectories(t *testing.T) {
	h, base := &fakeHost{t: t}, t.TempDir()
	row, err := proto.Marshal(&pb.Repository{Name: "nas", Url: filepath.Join(base, "share", "cairn") + "/"})
	if err != nil {
		t.Fatal(err)
	}
	for _, op := range []string{"inspect", "register"} {
		if err := h.ask(RepoSetUp, op, repoSetup{Row: row, Create: true}, new(any)); status.Of(err) != status.NotFound || !strings.Contains(err.Error(), "mounted") {
			t.Errorf("%s: %v", op, err)
		}
	}
	if left, err := os.ReadDir(base); err != nil || len(left) > 0 {
		t.Errorf("it has created %v, %v", left, err)
	}
	h.register(filepath.Join(base, "cairn") + "/")
	if _, err := OpenRepo(t.Context(), filepath.Join(base, "by", "path"), true, nil); err != nil {
		t.Errorf("a backup to a path no longer creates the parents: %v", err)
	}
}
