// Package volumeops has the operations on volumes, snapshots and base images, including imports and exports.
package volumeops

import "github.com/cairnstore/cairn/cmd/cairn/internal/admin"

// VolumeService creates, changes, attaches, imports, exports and removes volumes.
type VolumeService struct{ *admin.Session }

// Volumes returns the session's VolumeService.
func Volumes(s *admin.Session) VolumeService { return VolumeService{s} }

// SnapshotService creates, lists and removes snapshots, and clones or rolls back to them.
type SnapshotService struct{ *admin.Session }

// Snapshots returns the session's SnapshotService.
func Snapshots(s *admin.Session) SnapshotService { return SnapshotService{s} }

// ImageService manages the base images that VM disks are cloned from.
type ImageService struct{ *admin.Session }

// Images returns the session's ImageService.
func Images(s *admin.Session) ImageService { return ImageService{s} }
