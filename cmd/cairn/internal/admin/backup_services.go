package admin

// BackupService backs volumes up to a repository and restores them.
type BackupService struct{ *Session }

// Backups returns the session's BackupService.
func (s *Session) Backups() BackupService { return BackupService{s} }

// VMBackupService backs up and restores whole VMs.
type VMBackupService struct{ *Session }

// VMBackups returns the session's VMBackupService.
func (s *Session) VMBackups() VMBackupService { return VMBackupService{s} }

// MetaBackupService backs up the metadata.
type MetaBackupService struct{ *Session }

// MetaBackups returns the session's MetaBackupService.
func (s *Session) MetaBackups() MetaBackupService { return MetaBackupService{s} }
