package workloadtest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"testing"
	"time"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sealing/pinned"
	"github.com/claviger/claviger/kds/api"
)

// OrdersImage is the simulated enclave in which test clients run.
var OrdersImage = sim.Image{Kind: enclave.SGX, Name: "orders", Version: "1", Signer: "shop", ProdID: 7, SVN: 1}

// NewAttester launches an image on a simulated machine that needs quoteTime for each quote, and returns its source of evidence.
func NewAttester(world *sim.World, machine string, image sim.Image, quoteTime time.Duration) (func(context.Context, [64]byte) (ratls.Evidence, error), error) {
	m, err := world.Machine(machine)
	if err != nil {
		return nil, err
	}
	m.SetQuoteTime(quoteTime)
	tee, err := m.Launch(image)
	if err != nil {
		return nil, err
	}
	return ratls.Attester(tee.Quote, world.Collateral), nil
}

// TLSConfig returns the attested TLS configuration of an app that talks to nodes without kds/client.
func TLSConfig(t testing.TB, world *sim.World, cluster api.ID, protocol string, boot *ratls.Boot) *ratls.Config {
	t.Helper()
	verifier, err := attest.NewVerifier(attest.Config{Root: world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	return &ratls.Config{
		Protocols: []string{protocol}, ClusterID: cluster, HandshakeTimeout: 30 * time.Second, Boot: boot,
		Verify: func(_ context.Context, _ ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
			quote, err := attest.Parse(ev.Quote)
			if err != nil {
				return nil, err
			}
			collateral, err := attest.ParseCollateral(ev.Collateral)
			if err != nil {
				return nil, err
			}
			return verifier.Verify(quote, collateral, time.Now())
		},
	}
}

// Post sends a JSON request to a node's API, and decodes the response as DoJSON does.
func Post(c *http.Client, url string, body []byte, reply any) error {
	r, err := http.NewRequest(http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set(api.RevisionHeader, fmt.Sprint(api.KnownRevision()))
	return DoJSON(c, r, reply)
}

// DoJSON sends a request, and decodes the response into reply unless that is nil. Any status other than 2xx is an error.
func DoJSON(c *http.Client, r *http.Request, reply any) error {
	resp, err := c.Do(r)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(resp.Body)
	switch {
	case err != nil:
		return err
	case resp.StatusCode/100 != 2:
		return fmt.Errorf("%s %s: %s: %.300s", r.Method, r.URL, resp.Status, raw)
	case reply != nil:
		return json.Unmarshal(raw, reply)
	}
	return nil
}

// OpenKeys is claviger.Open with a pin that a command has printed, and with the given environment.
func OpenKeys(ctx context.Context, pin, name string, env map[string]string) (*claviger.Keys, error) {
	keys, err := pinned.Open(ctx, pinned.Config{
		Pin:    []byte(pin),
		Name:   name,
		Getenv: func(variable string) string { return env[variable] },
		Log:    slog.New(slog.DiscardHandler),
	})
	return (*claviger.Keys)(keys), err
}
