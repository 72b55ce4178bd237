// Package clusterops has the operations on hosts, stores, metadata nodes, the storage network, the scheduler,
// notifications and upgrades, and the views of the whole cluster.
package clusterops

import "github.com/cairnstore/cairn/cmd/cairn/internal/admin"

// HostService lists, drains, bans and removes hosts, and issues their join tokens.
type HostService struct{ *admin.Session }

// Hosts returns the session's HostService.
func Hosts(s *admin.Session) HostService { return HostService{s} }

// StoreService formats, inspects, scrubs, retires and removes stores.
type StoreService struct{ *admin.Session }

// Stores returns the session's StoreService.
func Stores(s *admin.Session) StoreService { return StoreService{s} }

// RoutingService inspects the storage network and manages its static routes.
type RoutingService struct{ *admin.Session }

// Routing returns the session's RoutingService.
func Routing(s *admin.Session) RoutingService { return RoutingService{s} }

// MetaNodeService manages the membership of the metadata cluster.
type MetaNodeService struct{ *admin.Session }

// MetaNodes returns the session's MetaNodeService.
func MetaNodes(s *admin.Session) MetaNodeService { return MetaNodeService{s} }

// PlacementService queries and configures the scheduler.
type PlacementService struct{ *admin.Session }

// Placement returns the session's PlacementService.
func Placement(s *admin.Session) PlacementService { return PlacementService{s} }

// ClusterService reports cluster-wide status, capacity, activity and events.
type ClusterService struct{ *admin.Session }

// Cluster returns the session's ClusterService.
func Cluster(s *admin.Session) ClusterService { return ClusterService{s} }
