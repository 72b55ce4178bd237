// Package api serves the HTTP API and the web console of a metadata node.
//
// It holds the table of operations, authenticates callers, runs changing operations as tasks with a
// log, streams live updates, and generates the OpenAPI document.
//
// It implements no operation itself. Each one calls package admin with the caller's own credential,
// so the metadata nodes and the hosts make the authorization decisions.
package api

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/console"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/meta/audit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
)

// Limits on the resources that unauthenticated clients can tie up. The reference manual lists them.
const (
	maxBody      = 64 << 10
	maxHeader    = 16 << 10
	headerWait   = 5 * time.Second  // to read a request's header
	requestWait  = 15 * time.Second // to read the whole request
	readerWait   = 90 * time.Second // to write the response, counted from the request
	answerWait   = 20 * time.Second // for a task to finish, before the response is 202 with the task
	shutdownWait = time.Second
)

// Server is one metadata node's API and console.
type Server struct {
	cfg      *config.MetaNode
	keys     *keyring.Ring
	log      *slog.Logger
	audit    *audit.Log         // nil: none
	meta     *metaclient.Client // uses this node's own credential: for discovering the cluster and for single sign-on, never on behalf of a caller
	conns    *admin.ConnPool    // uses the same credential to poll hosts: for the charts, and for callers who may see the whole cluster
	srv      *http.Server
	callers  *callerCache
	tasks    *tasks
	rates    *history.Log
	sessions *sessionStore
	signOn   *signOn
	shares   shares
	ctx      context.Context
	stop     context.CancelFunc
	wg       sync.WaitGroup

	overview  clusterops.OverviewSampler // for callers who may see the whole cluster
	terminals terminals
	encrypted openRepo
}

// Serve starts the server that a node's configuration describes. If it has no HTTP address, nothing
// is served.
func Serve(cfg *config.MetaNode, keys *keyring.Ring, auditLog *audit.Log, log *slog.Logger) (io.Closer, error) {
	if cfg.HTTP == "" {
		return io.NopCloser(nil), nil
	}
	l, err := link.ListenPatiently(link.Config{Addr: cfg.HTTP, UserTimeout: 30 * time.Second}) // browsers are not on the storage network
	if err != nil {
		return nil, err
	}
	conf, err := certificate(cfg, log)
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	s, err := New(cfg, keys, log)
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	s.audit = auditLog
	s.serve(l, conf != nil, func(l net.Listener) error {
		if conf == nil {
			return s.srv.Serve(l)
		}
		s.srv.TLSConfig = conf
		return s.srv.ServeTLS(l, "", "")
	})
	return s, nil
}

// New creates a server without a listener. Use Handler to serve requests.
func New(cfg *config.MetaNode, keys *keyring.Ring, log *slog.Logger) (*Server, error) {
	s := &Server{cfg: cfg, keys: keys, log: log, tasks: newTasks(), rates: history.NewLog()}
	s.sessions = openSessions(filepath.Join(cfg.Dir, sessionFile), cfg.SessionIdle, log)
	s.signOn = newSignOn(cfg)
	s.sessions.endUnmapped(s.signOn.provider)
	s.ctx, s.stop = context.WithCancel(context.Background())
	filter := restores.InMemory(nil, log)
	s.meta = metaclient.New(metaclient.Config{Addrs: cfg.APIs(), Who: cfg.ID, Keys: keys, DialOptions: filter.DialOptions()})
	s.conns = &admin.ConnPool{Meta: s.meta}
	var err error
	s.callers, err = newCallerCache(cfg.APIs(), keys, filter)
	s.srv = &http.Server{ReadHeaderTimeout: headerWait, ReadTimeout: requestWait, WriteTimeout: readerWait, IdleTimeout: time.Minute, MaxHeaderBytes: maxHeader,
		ConnContext: withConn, BaseContext: func(net.Listener) context.Context { return s.ctx }, ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug)}
	return s, err
}

func (s *Server) serve(l net.Listener, secure bool, run func(net.Listener) error) {
	s.srv.Handler = s.Handler(secure)
	s.wg.Go(s.sampleActivity)
	s.wg.Go(s.revokeOrphanedKeys)
	s.wg.Go(func() { s.sessions.run(s.ctx) })
	s.wg.Go(func() {
		if err := run(&sharedListener{Listener: l}); !errors.Is(err, http.ErrServerClosed) {
			s.log.Error("the console has stopped", "err", err)
		}
	})
}

// Handler returns the handler of the API and the console. secure indicates that it is served over
// TLS.
func (s *Server) Handler(secure bool) http.Handler {
	mux := http.NewServeMux()
	for _, o := range table {
		mux.HandleFunc(o.method+" "+prefix+o.path, strict(o.parameters(), func(w http.ResponseWriter, r *http.Request) { s.serveOp(w, r, o) }))
	}
	mux.HandleFunc("POST "+prefix+"/login", strict(nil, func(w http.ResponseWriter, r *http.Request) { s.login(w, r, secure) }))
	mux.HandleFunc("POST "+prefix+"/login/sso", s.signOnStep(secure, s.startSignOn))
	mux.HandleFunc("POST "+prefix+"/login/sso/finish", s.signOnStep(secure, s.finishSignOn))
	mux.HandleFunc(logoutRoute, strict(nil, func(w http.ResponseWriter, r *http.Request) { s.logout(w, r, secure) }))
	mux.HandleFunc("GET "+prefix+"/me", s.me)
	mux.HandleFunc("GET "+prefix+"/tasks", s.listTasks)
	mux.HandleFunc("GET "+prefix+"/tasks/{id}", s.showTask)
	mux.HandleFunc(changesRoute, s.changes)
	mux.HandleFunc("GET "+prefix+"/history", s.history)
	mux.HandleFunc("GET "+prefix+"/history/load", s.historyOfLoad)
	mux.HandleFunc("GET "+prefix+"/rebuilds", s.rebuilds)
	mux.HandleFunc(consoleRoute, s.terminal)
	mux.HandleFunc("POST "+prefix+"/typed/{id}", strict(nil, s.typed))
	mux.HandleFunc("GET "+prefix+"/openapi.json", func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, http.StatusOK, Document()) })
	mux.HandleFunc(prefix+"/", func(w http.ResponseWriter, r *http.Request) { writeError(w, errNoRoute(r)) })
	mux.Handle("/", console.Handler(s.cfg.PublicURL().Path))
	return s.underPublicPath(s.audited(s.protect(s.admit(mux))))
}

// Close closes all connections, cancels the running tasks and waits for them.
func (s *Server) Close() error {
	s.stop()
	ctx, cancel := context.WithTimeout(context.Background(), shutdownWait)
	defer cancel()
	err := s.srv.Shutdown(ctx)
	if err != nil {
		err = s.srv.Close() // a client is reading slowly
	}
	s.wg.Wait()
	s.tasks.wg.Wait()
	s.conns.Close()
	return errors.Join(err, s.callers.close(), s.meta.Close())
}
