// Package console embeds the files of the web console. `make console` rebuilds them from the
// directory web. The pages get all their data from the HTTP API.
package console

import (
	"embed"
	"io/fs"
	"net/http"
	"strings"
	"time"
)

//go:embed all:dist
var dist embed.FS

//go:embed dist/index.html
var index string

// Handler serves the files. Any other path gets the index page, which does its own routing. base is
// the path under which browsers reach the handler, or "".
func Handler(base string) http.Handler {
	files, err := fs.Sub(dist, "dist")
	if err != nil {
		panic(err) // the directory is embedded above
	}
	server := http.FileServerFS(files)
	page := strings.ReplaceAll(index, `="./`, `="`+base+"/") // it is served at any depth
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "no-cache")
		name := strings.TrimPrefix(r.URL.Path, "/")
		if _, err := fs.Stat(files, name); err != nil {
			http.ServeContent(w, r, "index.html", time.Time{}, strings.NewReader(page))
			return
		}
		if strings.HasPrefix(name, "assets/") { // their names contain a content hash
			w.Header().Set("Cache-Control", "max-age=31536000, immutable")
		}
		server.ServeHTTP(w, r)
	})
}
