package admin

// BackupService backs volumes up to a repository and restores them.
type BackupService struct{ *Session }

// Backups returns the session's BackupService.
func Backups(s *Session) BackupService { return BackupService{s} }

// VMBackupService backs up and restores whole VMs.
type VMBackupService struct{ *Session }

// VMBackups returns the session's VMBackupService.
func VMBackups(s *Session) VMBackupService { return VMBackupService{s} }

// MetaBackupService backs up the metadata.
type MetaBackupService struct{ *Session }

// MetaBackups returns the session's MetaBackupService.
func MetaBackups(s *Session) MetaBackupService { return MetaBackupService{s} }
