// Package vault implements the agent's HTTP endpoints. --vault serves a subset of HashiCorp Vault's API: read-only KV version 2 under
// secret/, and transit. --listen serves the same, and the routes of package sealapi. docs/reference/agent.md lists them all.
package vault

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/sealapi"
	"github.com/claviger/claviger/internal/httpserver"
)

// Door has the endpoints --vault and --listen. It implements agent.Door.
type Door struct {
	vaultOnly, complete listener // --vault and --listen

	anyAddress bool
	noSecrets  bool
	keyFlags   []string
	keys       map[string]keyKind
	forProgram bool
}

// Register implements agent.Door.
func (d *Door) Register(flags *pflag.FlagSet) {
	d.complete = listener{flag: "--listen", tokenFlag: "--token-file", seals: true}
	flags.StringVar(&d.complete.address, "listen", "",
		"serve sealing, keys, attestation tokens and Vault's API at this `address`: 127.0.0.1:8200, or unix:///PATH")
	flags.StringVar(&d.complete.tokenFile, "token-file", "", "`file` to which the agent writes the token for --listen; keep it in memory, for example under /run")
	flags.BoolVar(&d.noSecrets, "no-secrets", false, "do not serve the policy's stored secrets through Vault's API")

	d.vaultOnly = listener{flag: "--vault", tokenFlag: "--vault-token-file"}
	flags.StringVar(&d.vaultOnly.address, "vault", "", "serve only Vault's KV v2 and transit at this `address`: 127.0.0.1:8200, or unix:///PATH")
	flags.StringVar(&d.vaultOnly.tokenFile, "vault-token-file", "", "`file` to which the agent writes the client token; keep it in memory, for example under /run")
	flags.StringArrayVar(&d.keyFlags, "vault-key", nil, "`NAME=TYPE` of a transit key: ecdsa-p256, ed25519, or aes256-gcm96,derived to demand a context; "+
		"other names are aes256-gcm96; may be repeated")
	flags.BoolVar(&d.anyAddress, "vault-any-address-unsafe", false,
		"allow an address that is not loopback; there is no TLS, so the host can read the token and all secrets")
}

// ServeProgram turns --listen on for a program that the agent starts. The default is then a free port, and a token without a file.
// Call it before Wanted.
func (d *Door) ServeProgram() {
	d.forProgram = true
	d.complete.address = cmp.Or(d.complete.address, "127.0.0.1:0")
}

// ProgramAccess returns the URL and the token of --listen, after Open.
func (d *Door) ProgramAccess() (address, token string) { return d.complete.url, d.complete.token }

// Seals reports whether the flags enable the routes of package sealapi.
func (d *Door) Seals() bool { return d.complete.address != "" }

// Wanted implements agent.Door.
func (d *Door) Wanted() (_ bool, err error) {
	const needsTokenFile = true
	if err := d.vaultOnly.checkFlags(needsTokenFile, d.anyAddress); err != nil {
		return false, err
	}
	if err := d.complete.checkFlags(!d.forProgram, d.anyAddress); err != nil {
		return false, err
	}
	if len(d.listeners()) == 0 {
		if d.anyAddress || d.noSecrets || len(d.keyFlags) > 0 {
			return false, errors.New("--vault-key, --no-secrets and --vault-any-address-unsafe need --vault ADDRESS or --listen ADDRESS")
		}
		return false, nil
	}
	d.keys, err = parseKeyFlags(d.keyFlags)
	return err == nil, err
}

func (d *Door) listeners() []*listener {
	return slices.DeleteFunc([]*listener{&d.vaultOnly, &d.complete}, func(l *listener) bool { return l.address == "" })
}

// Open implements agent.Door.
func (d *Door) Open(_ context.Context, a *agent.Agent) (func(context.Context) error, error) {
	for _, l := range d.listeners() {
		if err := l.open(); err != nil {
			d.vaultOnly.close()
			d.complete.close()
			return nil, err
		}
		l.logAddress(a.Log)
	}
	return func(ctx context.Context) error {
		group, ctx := errgroup.WithContext(ctx)
		for _, l := range d.listeners() {
			group.Go(func() error { return d.serve(ctx, a, l) })
		}
		return group.Wait()
	}, nil
}

func (d *Door) serve(ctx context.Context, a *agent.Agent, l *listener) error {
	s := &server{agent: a, token: []byte(l.token), keys: d.keys, noSecrets: d.noSecrets}
	vaultAPI := httpserver.RefuseRebinding(s)
	var sealAPI http.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { sealapi.RefuseAsOff(w) })
	config := httpserver.Server{Log: a.Log, Quiet: true}
	if l.seals {
		routes := sealapi.New(a.Sealing, s.hasValidToken, a.LimitWait)
		defer routes.Close()
		sealAPI = routes
		const smallRequests = 64 << 20
		config.Memory = smallRequests + sealapi.Memory // otherwise large responses would evict other connections
	}
	config.Handler = s.withAudit(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// net/http cancels a request whose client has only finished sending (golang/go#18527). The agent bounds each wait by itself.
		r = r.WithContext(context.WithoutCancel(r.Context()))
		if isForSealAPI(r) {
			sealAPI.ServeHTTP(w, r)
			return
		}
		vaultAPI.ServeHTTP(w, r)
	}))
	return config.Serve(ctx, l.socket)
}

func isForSealAPI(r *http.Request) bool { return strings.HasPrefix(r.URL.Path, sealapi.Prefix) }
