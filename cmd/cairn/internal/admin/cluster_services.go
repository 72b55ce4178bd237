package admin

// HostService lists, drains, bans and removes hosts, and issues their join tokens.
type HostService struct{ *Session }

// Hosts returns the session's HostService.
func (s *Session) Hosts() HostService { return HostService{s} }

// StoreService formats, inspects, scrubs, retires and removes stores.
type StoreService struct{ *Session }

// Stores returns the session's StoreService.
func (s *Session) Stores() StoreService { return StoreService{s} }

// RoutingService inspects the storage network and manages its static routes.
type RoutingService struct{ *Session }

// Routing returns the session's RoutingService.
func (s *Session) Routing() RoutingService { return RoutingService{s} }

// MetaNodeService manages the membership of the metadata cluster.
type MetaNodeService struct{ *Session }

// MetaNodes returns the session's MetaNodeService.
func (s *Session) MetaNodes() MetaNodeService { return MetaNodeService{s} }

// PlacementService queries and configures the scheduler.
type PlacementService struct{ *Session }

// Placement returns the session's PlacementService.
func (s *Session) Placement() PlacementService { return PlacementService{s} }

// ClusterService reports cluster-wide status, capacity, activity and events.
type ClusterService struct{ *Session }

// Cluster returns the session's ClusterService.
func (s *Session) Cluster() ClusterService { return ClusterService{s} }
