package admin

// UserService manages users, their logins and their API tokens.
type UserService struct{ *Session }

// Users returns the session's UserService.
func Users(s *Session) UserService { return UserService{s} }

// SecurityService manages the authentication mode, encryption keys and audit checkpoints.
type SecurityService struct{ *Session }

// Security returns the session's SecurityService.
func Security(s *Session) SecurityService { return SecurityService{s} }

// TenantService manages tenants and their quotas.
type TenantService struct{ *Session }

// Tenants returns the session's TenantService.
func Tenants(s *Session) TenantService { return TenantService{s} }
