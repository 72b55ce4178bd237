// Package userops has the operations on users, tenants, logins, encryption keys and the audit log.
package userops

import "github.com/cairnstore/cairn/cmd/cairn/internal/admin"

// UserService manages users, their logins and their API tokens.
type UserService struct{ *admin.Session }

// Users returns the session's UserService.
func Users(s *admin.Session) UserService { return UserService{s} }

// SecurityService manages the authentication mode, encryption keys and audit checkpoints.
type SecurityService struct{ *admin.Session }

// Security returns the session's SecurityService.
func Security(s *admin.Session) SecurityService { return SecurityService{s} }

// TenantService manages tenants and their quotas.
type TenantService struct{ *admin.Session }

// Tenants returns the session's TenantService.
func Tenants(s *admin.Session) TenantService { return TenantService{s} }
