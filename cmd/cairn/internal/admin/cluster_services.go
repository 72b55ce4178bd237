package admin

// HostService lists, drains, bans and removes hosts, and issues their join tokens.
type HostService struct{ *Session }

// Hosts returns the session's HostService.
func Hosts(s *Session) HostService { return HostService{s} }

// StoreService formats, inspects, scrubs, retires and removes stores.
type StoreService struct{ *Session }

// Stores returns the session's StoreService.
func Stores(s *Session) StoreService { return StoreService{s} }

// RoutingService inspects the storage network and manages its static routes.
type RoutingService struct{ *Session }

// Routing returns the session's RoutingService.
func Routing(s *Session) RoutingService { return RoutingService{s} }

// MetaNodeService manages the membership of the metadata cluster.
type MetaNodeService struct{ *Session }

// MetaNodes returns the session's MetaNodeService.
func MetaNodes(s *Session) MetaNodeService { return MetaNodeService{s} }

// PlacementService queries and configures the scheduler.
type PlacementService struct{ *Session }

// Placement returns the session's PlacementService.
func Placement(s *Session) PlacementService { return PlacementService{s} }

// ClusterService reports cluster-wide status, capacity, activity and events.
type ClusterService struct{ *Session }

// Cluster returns the session's ClusterService.
func Cluster(s *Session) ClusterService { return ClusterService{s} }
