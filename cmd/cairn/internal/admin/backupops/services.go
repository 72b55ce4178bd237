// Package backupops has the operations that protect data: backups and restores of volumes, VMs and the metadata,
// repositories, policies, drills and standbys.
package backupops

import "github.com/cairnstore/cairn/cmd/cairn/internal/admin"

// BackupService backs volumes up to a repository and restores them.
type BackupService struct{ *admin.Session }

// Backups returns the session's BackupService.
func Backups(s *admin.Session) BackupService { return BackupService{s} }

// VMBackupService backs up and restores whole VMs.
type VMBackupService struct{ *admin.Session }

// VMBackups returns the session's VMBackupService.
func VMBackups(s *admin.Session) VMBackupService { return VMBackupService{s} }

// MetaBackupService backs up the metadata.
type MetaBackupService struct{ *admin.Session }

// MetaBackups returns the session's MetaBackupService.
func MetaBackups(s *admin.Session) MetaBackupService { return MetaBackupService{s} }
