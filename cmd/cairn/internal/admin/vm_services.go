package admin

// VMService defines, starts, stops and migrates VMs, and manages their disks and NICs.
type VMService struct{ *Session }

// VMs returns the session's VMService.
func VMs(s *Session) VMService { return VMService{s} }

// NetworkService manages the networks from which VM NICs get their addresses.
type NetworkService struct{ *Session }

// Networks returns the session's NetworkService.
func Networks(s *Session) NetworkService { return NetworkService{s} }
