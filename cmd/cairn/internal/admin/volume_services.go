package admin

// VolumeService creates, changes, attaches, imports, exports and removes volumes.
type VolumeService struct{ *Session }

// Volumes returns the session's VolumeService.
func Volumes(s *Session) VolumeService { return VolumeService{s} }

// SnapshotService creates, lists and removes snapshots, and clones or rolls back to them.
type SnapshotService struct{ *Session }

// Snapshots returns the session's SnapshotService.
func Snapshots(s *Session) SnapshotService { return SnapshotService{s} }

// ImageService manages the base images that VM disks are cloned from.
type ImageService struct{ *Session }

// Images returns the session's ImageService.
func Images(s *Session) ImageService { return ImageService{s} }
