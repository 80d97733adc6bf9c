package simsite

import (
	"context"
	"crypto/ed25519"
	"errors"
	"log/slog"
	"net"
	"net/http"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/sim/simworld"
)

// FunctionHost is a function runtime on a simulated machine, serving on loopback.
type FunctionHost struct {
	URL        string
	Constraint string // identifies the runtime's build to callers

	service *fnd.Service
	cancel  context.CancelFunc
	done    chan error
}

// StartFunctionHost starts the runtime on a simulated machine. Its stores are in dir, which may have been moved from another
// machine. An empty address selects a free port.
func StartFunctionHost(
	ctx context.Context, c *Cluster, machine, dir, address string, log *slog.Logger, options ...func(*fnd.Params),
) (*FunctionHost, error) {
	if address == "" {
		address = "127.0.0.1:0"
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	h, err := startFunctionHost(ctx, c, machine, dir, listener, egress.Permissions{}, log, options...)
	if err != nil {
		return nil, errors.Join(err, ignoreClosed(listener.Close()))
	}
	return h, nil
}

func startFunctionHost(
	ctx context.Context, c *Cluster, machine, dir string, listener net.Listener,
	permitted egress.Permissions, log *slog.Logger, options ...func(*fnd.Params),
) (*FunctionHost, error) {
	place, err := simworld.At(c.World, machine, upToDateTCB)
	if err != nil {
		return nil, err
	}
	host, err := place.Launch(simworld.RuntimeImage)
	if err != nil {
		return nil, err
	}
	host.Cluster = c.File()
	params := fnd.Params{
		Platform: fnd.Platform{Place: host, Code: engine.KeptCode()},
		Data:     dir,
		Mode:     engine.Compiler,
		Log:      log,
		Access:   fnd.Access{Anyone: true}, // acceptable for a demonstration on loopback
		Fetch:    permitted,
		CORS:     []string{"http://localhost:*", "http://127.0.0.1:*"},
	}
	for _, change := range options {
		change(&params)
	}
	if params.Shared.Store != "" {
		params.Shared.Address = "http://" + listener.Addr().String()
	}
	service, err := fnd.Open(ctx, params)
	if err != nil {
		return nil, err
	}
	handler, err := service.HandlerWithBackups(&params, listener.Addr())
	if err != nil {
		return nil, errors.Join(err, service.Close())
	}
	serveCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	h := &FunctionHost{
		URL:        "http://" + listener.Addr().String(),
		Constraint: service.Constraint,
		service:    service,
		cancel:     cancel,
		done:       make(chan error, 1),
	}
	go func() { h.done <- daemon.Serve(serveCtx, listener, handler, log) }()
	return h, nil
}

// Close stops serving and closes the stores.
func (h *FunctionHost) Close() error {
	h.cancel()
	err := <-h.done
	if errors.Is(err, context.Canceled) {
		err = nil
	}
	return errors.Join(err, h.service.Close())
}

// Caller returns a client for a project on the host. It gets the runtime's public key, signed, from the cluster, and does
// not trust the host for it.
func (h *FunctionHost) Caller(
	ctx context.Context, c *Cluster, owner ed25519.PublicKey, project string, code []byte, transport http.RoundTripper,
) (*client.Client, error) {
	cl, err := c.Client(nil)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	key, err := cl.PublicKey(ctx, client.KeyRequest(simworld.RuntimeImage.Constraint()))
	if err != nil {
		return nil, err
	}
	id, err := client.ProjectIDOf(owner, project)
	if err != nil {
		return nil, err
	}
	return &client.Client{
		Endpoint: h.URL,
		HTTP:     &http.Client{Transport: transport},
		Target: client.Target{
			RuntimeKey: key.PublicKey,
			Runtime:    key.Constraint,
			Project:    id,
			Code:       client.HashCode(code),
		},
	}, nil
}
