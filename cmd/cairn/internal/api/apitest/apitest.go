// Package apitest checks the HTTP API's responses against its OpenAPI document. Only tests import it.
package apitest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"

	"github.com/santhosh-tekuri/jsonschema/v6"
)

type object = map[string]any

const (
	prefix   = "/api/v1"
	location = "urn:openapi"
)

// Transport is an http.RoundTripper that fails if a JSON response of the API does not match the document.
type Transport struct {
	routes *http.ServeMux

	mu       sync.Mutex // guards compiler
	compiler *jsonschema.Compiler
}

// NewTransport returns a Transport that sends its requests with http.DefaultTransport.
func NewTransport(document object) *Transport {
	t := &Transport{routes: http.NewServeMux(), compiler: jsonschema.NewCompiler()}
	for path, methods := range document["paths"].(object) {
		for method := range methods.(object) {
			t.routes.Handle(strings.ToUpper(method)+" "+prefix+path, http.NotFoundHandler())
		}
	}
	text, err := json.Marshal(document)
	parsed, parseErr := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	t.compiler.AssertFormat()
	if err = errors.Join(err, parseErr, t.compiler.AddResource(location, parsed)); err != nil {
		panic(err)
	}
	return t
}

// RoundTrip implements http.RoundTripper.
func (t *Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	res, err := http.DefaultTransport.RoundTrip(r)
	_, route := t.routes.Handler(r)
	dryRun := err == nil && res.StatusCode == http.StatusOK && r.URL.Query().Get("only") == "command"
	if err != nil || route == "" || dryRun || res.Header.Get("Content-Type") != "application/json" {
		return res, err
	}
	body, err := io.ReadAll(res.Body)
	if err = errors.Join(err, res.Body.Close()); err != nil {
		return nil, err
	}
	if err := t.check(route, res.StatusCode, body); err != nil {
		return nil, fmt.Errorf("the response %d of %s does not match openapi.json: %w", res.StatusCode, route, err)
	}
	res.Body = io.NopCloser(bytes.NewReader(body))
	return res, nil
}

func (t *Transport) check(route string, code int, body []byte) error {
	method, path, _ := strings.Cut(route, " "+prefix)
	method = strings.ToLower(method)
	key := strconv.Itoa(code)
	if code >= http.StatusInternalServerError {
		key = "default"
	} else if code >= http.StatusBadRequest {
		key = "4XX"
	}
	pointer := fmt.Sprintf("/paths/%s/%s/responses/%s/content/application~1json/schema", url.PathEscape(strings.ReplaceAll(path, "/", "~1")), method, key)
	t.mu.Lock()
	schema, err := t.compiler.Compile(location + "#" + pointer)
	t.mu.Unlock()
	value, parseErr := jsonschema.UnmarshalJSON(bytes.NewReader(body))
	if err = errors.Join(err, parseErr); err != nil {
		return err
	}
	return schema.Validate(value)
}
