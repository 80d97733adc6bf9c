package fn

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/python"
)

// localRuntime runs the production function runtime inside this process, without a cluster or an enclave. Its keys and
// the data that functions store are discarded when it is closed.
type localRuntime struct {
	runtime string // the runtime constraint that the projects name
	owner   ed25519.PrivateKey
	engine  *engine.Engine
	host    *functions.Host
	dir     string            // a temporary directory for stored data and the Python interpreter
	secrets map[string][]byte // the secrets that every deployed project gets
}

// startLocal starts a runtime that allows the limits which the settings request. Functions may fetch from all origins
// in the settings and from extraOrigins, even over plain HTTP and at private addresses.
func startLocal(ctx context.Context, runtime string, source *fnCode, settings client.Settings, extraOrigins ...string) (*localRuntime, error) {
	interpreter, err := source.python.interpreterArchive(ctx)
	if err != nil {
		return nil, err
	}
	allowed, err := egress.ParseList(append(extraOrigins, settings.Fetch...))
	if err != nil {
		return nil, err
	}

	r := &localRuntime{runtime: runtime}
	_, r.owner, err = ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	r.dir, err = os.MkdirTemp("", "claviger-fn-")
	if err != nil {
		return nil, err
	}
	if interpreter != nil { // the host needs a file, and a downloaded interpreter may not have been cached
		if err := os.WriteFile(filepath.Join(r.dir, python.File), interpreter, 0o600); err != nil {
			return nil, errors.Join(err, r.close())
		}
	}

	maxLimits := settings.Limits
	maxLimits.Time = max(maxLimits.Time, testTimeout)
	maxLimits.Bundle = client.MostCode
	budget := engine.NewBudget(2 << 30)
	r.engine, err = engine.New(ctx, engine.Config{
		Mode:        engine.Compiler,
		Limits:      maxLimits.Engine(),
		Budget:      budget,
		Concurrency: 4, // more than one, because a running test waits for the functions that it calls
		Code:        engine.KeptCode(),
	})
	if err != nil {
		return nil, errors.Join(err, r.close())
	}

	keys, err := newLocalKeys()
	if err != nil {
		return nil, errors.Join(err, r.close())
	}
	r.host, err = functions.New(ctx, functions.Config{
		Keys:              keys,
		Runtime:           runtime,
		Runner:            functions.NewRunner(r.engine),
		Files:             persist.Dir(r.dir),
		NoFreshnessUnsafe: true,
		OpenToAnyOwner:    true,
		Budget:            budget,
		MaxProjects:       1 << 16,
		Largest:           maxLimits,
		Python:            []string{r.dir},
		Egress:            egress.New(egress.Config{Permissions: egress.Permissions{Plain: allowed, Private: allowed}}),

		ShowLogsUnsafe: true,
	})
	if err != nil {
		return nil, errors.Join(err, r.close())
	}
	return r, nil
}

func (r *localRuntime) close() error {
	var errs []error
	if r.host != nil {
		errs = append(errs, r.host.Close())
	}
	if r.engine != nil {
		errs = append(errs, r.engine.Close(context.Background()))
	}
	return errors.Join(append(errs, os.RemoveAll(r.dir))...)
}

// firstSequence is the sequence number of a project's first deployment.
const firstSequence = 1

// localSettings returns the settings for a local run, which has no data from earlier code, no caller keys and no scheduled calls.
func localSettings(settings client.Settings) client.Settings {
	settings.Continues = nil
	settings.Discards = nil
	settings.Callers = nil
	settings.Schedules = nil
	return settings
}

// deploy deploys code as a new project without data, and returns a client for it. The client uses the same encrypted
// protocol as in production.
func (r *localRuntime) deploy(ctx context.Context, project string, code []byte, settings client.Settings) (*client.Client, error) {
	id, err := client.ProjectIDOf(r.owner.Public().(ed25519.PublicKey), project)
	if err != nil {
		return nil, err
	}

	c := &client.Client{
		Endpoint: "http://local",
		HTTP:     &http.Client{Transport: inProcessTransport{r.host.Handler()}},
		Target: client.Target{
			RuntimeKey: r.host.PublicKey(),
			Runtime:    r.runtime,
			Project:    id,
			Code:       client.HashCode(code),
			Arguments:  settings.Limits.Arguments,

			NoFreshnessUnsafe: true, // there is no cluster
		},
	}
	if _, err := c.DeployWith(ctx, r.owner, project, code, firstSequence, localSettings(settings)); err != nil {
		return c, err
	}
	if len(r.secrets) == 0 {
		return c, nil
	}
	return c, c.PutSecrets(ctx, r.owner, project, r.secrets)
}

// localKeys replaces the cluster as the source of keys. It derives them from a random root key that exists only in this
// process.
type localKeys struct{ root secret.Key }

func newLocalKeys() (localKeys, error) {
	raw := make([]byte, 32)
	if _, err := rand.Read(raw); err != nil {
		return localKeys{}, err
	}
	root, err := secret.New(raw)
	return localKeys{root}, err
}

// Key implements functions.KeySource.
func (k localKeys) Key(_ context.Context, name, purpose string) (secret.Key, error) {
	return k.root.Derive(purpose+" "+name, 32)
}

// inProcessTransport passes requests directly to a handler, without a network.
type inProcessTransport struct{ handler http.Handler }

// RoundTrip implements http.RoundTripper.
func (t inProcessTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := &bufferedResponse{header: http.Header{}, status: http.StatusOK}
	t.handler.ServeHTTP(w, r)
	return &http.Response{
		Status:        fmt.Sprint(w.status, " ", http.StatusText(w.status)),
		StatusCode:    w.status,
		Proto:         "HTTP/1.1",
		ProtoMajor:    1,
		ProtoMinor:    1,
		Header:        w.header,
		Body:          io.NopCloser(&w.body),
		ContentLength: int64(w.body.Len()),
		Request:       r,
	}, nil
}

// bufferedResponse is an http.ResponseWriter that keeps the response in memory.
type bufferedResponse struct {
	header http.Header
	status int
	body   bytes.Buffer
}

// Header implements http.ResponseWriter.
func (w *bufferedResponse) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter.
func (w *bufferedResponse) WriteHeader(status int) { w.status = status }

// Write implements http.ResponseWriter.
func (w *bufferedResponse) Write(p []byte) (int, error) { return w.body.Write(p) }
