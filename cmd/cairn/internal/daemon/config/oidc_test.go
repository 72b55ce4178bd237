package config

import (
	"strings"
	"testing"
	"time"
)

func TestSignOnSettings(t *testing.T) {
	for want, change := range map[string]func(*MetaNode){
		"needs http_url":   func(c *MetaNode) { c.HTTPURL = "" },
		"http is missing":  func(c *MetaNode) { c.HTTP = "" },
		"http_url must be": func(c *MetaNode) { c.HTTPURL = "http://ops.example.com" },
		"path of http_url": func(c *MetaNode) { c.HTTPURL += `/a"b` },
		"/api or /assets":  func(c *MetaNode) { c.HTTPURL = "https://ops.example.com/api" },
		"oidc.issuer":      func(c *MetaNode) { c.OIDC.Issuer = "http://id.example.com" },
		"oidc.client_id":   func(c *MetaNode) { c.OIDC.ClientID = "" },
		"oidc.session_max": func(c *MetaNode) { c.OIDC.SessionMax = "8d" },
		"either a tenant":  func(c *MetaNode) { c.OIDC.Groups[0].Tenant = "acme" },
		"one of the roles": func(c *MetaNode) { c.OIDC.Groups[0].Role = "root" },
		"listed twice":     func(c *MetaNode) { c.OIDC.Groups[1].Name = "a" },
	} {
		c := &MetaNode{HTTP: "127.0.0.1:7103", HTTPURL: "https://ops.example.com/cairn/",
			OIDC: &OIDC{Issuer: "https://id.example.com", ClientID: "c", Groups: []OIDCGroup{{Name: "a", Role: "admin"}, {Name: "b", Tenant: "acme"}}}}
		if err := c.checkHTTP(); err != nil || c.OIDC.SessionLasts != 8*time.Hour || c.PublicURL().Path != "/cairn" {
			t.Fatalf("valid settings: %v, %+v", err, c.OIDC)
		}
		change(c)
		if err := c.checkHTTP(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
