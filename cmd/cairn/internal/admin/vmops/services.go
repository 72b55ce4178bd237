// Package vmops has the operations on VMs, their disks and NICs, and the networks of those.
package vmops

import "github.com/cairnstore/cairn/cmd/cairn/internal/admin"

// VMService defines, starts, stops and migrates VMs, and manages their disks and NICs.
type VMService struct{ *admin.Session }

// VMs returns the session's VMService.
func VMs(s *admin.Session) VMService { return VMService{s} }

// NetworkService manages the networks from which VM NICs get their addresses.
type NetworkService struct{ *admin.Session }

// Networks returns the session's NetworkService.
func Networks(s *admin.Session) NetworkService { return NetworkService{s} }
