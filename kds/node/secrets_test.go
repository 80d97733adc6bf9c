package node

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/policy"
)

var secretWriter = governtest.New(1)

// createShopPolicy creates the policy acme/shop, which allows the test app, and returns its id.
func (s *site) createShopPolicy(c *client.Client) api.ID {
	s.t.Helper()
	s.mustOperate(c, &api.Team{Name: "acme", Keys: [][]byte{secretWriter.Wire()}, Policies: 1})
	s.mustOperate(c, &api.TeamRights{Name: "acme", SecretQuota: api.MaxSecretQuota})
	code, _, _ := strings.Cut(strings.TrimPrefix(appImage.Constraint(), "C:"), " ")
	if _, err := hex.DecodeString(code); err != nil {
		s.t.Fatal(err)
	}
	text, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: s.pins.ClusterID, Document: &govern.Document{Policy: "acme/shop",
		Allow: []govern.Alternative{{SGX: &govern.SGX{Enclave: code}}}, Approvers: govern.Approvers{Threshold: 1, Keys: []string{secretWriter.Text()}}}}).Marshal()
	if err != nil {
		s.t.Fatal(err)
	}
	reply, err := c.Govern(s.t.Context(), api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, secretWriter)})
	if err != nil {
		s.t.Fatal(err)
	}
	return reply.Policy
}

func (s *site) putSecret(c *client.Client, id api.ID, name, format string, value []byte) error {
	write, err := c.DraftSecret(s.t.Context(), id, name, format, value, s.now().Add(24*time.Hour))
	if err != nil {
		return err
	}
	write.Signatures = governtest.Signatures([]byte(write.Statement), secretWriter)
	_, err = c.WriteSecret(s.t.Context(), write)
	return err
}

// An app gets secrets and certificates through a single follower. The other nodes report their clocks without being contacted by
// it.
func TestSecretsAndCertificatesThroughOneNode(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		nodes := s.startNodes("a", "b", "c")
		c, app := s.newAppClient(nodes[0].APIAddr()), s.newAppClient(nodes[2].APIAddr())
		id := s.createShopPolicy(c)
		constraint, large := policy.Governed(id).String(), bytes.Repeat([]byte{0, 0xff}, api.MaxSecret/2)
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		if err := errors.Join(s.putSecret(c, id, "large", api.SecretBytes, large), s.putSecret(c, id, "app/env", api.SecretFields, []byte(`{"TOKEN":"hidden"}`))); err != nil {
			t.Fatal(err)
		}
		if got, err := app.Secret(ctx, constraint, "large"); err != nil || !bytes.Equal(got.Value, large) {
			t.Fatalf("read the largest secret: %v, %v, want the stored value", got, err)
		}
		env, err := app.Secret(ctx, constraint, "app/env")
		if err != nil {
			t.Fatal(err)
		}
		if fields, err := env.Fields(); err != nil || fields["TOKEN"] != "hidden" {
			t.Errorf("fields %v: %v, want the stored TOKEN", fields, err)
		}
		if shown := fmt.Sprintf("%v %+v %#v %s %q", env, *env, env, env, env); strings.Contains(shown, "hidden") || strings.Contains(shown, "104 105") {
			t.Errorf("a secret prints as %s, want its value redacted", shown)
		}
		if _, err := app.Secret(ctx, constraint, "none"); !errors.Is(err, &api.Problem{Code: api.CodeNoSecret}) {
			t.Errorf("a missing secret: %v, want api.CodeNoSecret", err)
		}
		if list, err := app.Secrets(ctx, api.SecretListRequest{Constraint: constraint}); err != nil || len(list.Secrets) != 2 || list.Secrets[1].Size != api.MaxSecret {
			t.Errorf("list the secrets: %+v, %v, want both, with their sizes", list, err)
		}
		key, err := ecdsa.GenerateKey(elliptic.P256(), nil)
		if err != nil {
			t.Fatal(err)
		}
		certificate, err := app.Certificate(ctx, constraint, &key.PublicKey)
		if err != nil {
			t.Fatal(err)
		}
		if bundle, err := c.Bundle(ctx); err != nil || len(bundle) != 1 || !bundle[0].Equal(certificate.Bundle[0]) {
			t.Errorf("%d CAs: %v, want only the certificate's CA", len(bundle), err)
		}
	})
}

// BenchmarkSecrets compares reads of secrets of 200 bytes with releases of keys of the same policy, in turns, at the leader of three
// nodes. Nodes have no cache, so each read is a first one. Whole clients verify the receipt and decrypt.
func BenchmarkSecrets(b *testing.B) {
	const stored = 1000
	s := newSite(b)
	s.startNodes("a", "b", "c")
	address := s.awaitLeader().APIAddr()
	c := s.newAppClient(address)
	id := s.createShopPolicy(c)
	s.mustOperate(c, &api.ReleaseQuotas{Machine: 1 << 28, Binding: 1 << 28, Constraints: 1 << 28})
	for i := range stored {
		if err := s.putSecret(c, id, fmt.Sprint("secret-", i), api.SecretBytes, make([]byte, 200)); err != nil {
			b.Fatal(err)
		}
	}
	constraint := policy.Governed(id).String()
	var next atomic.Int64
	name := func() string { return fmt.Sprint("secret-", next.Add(1)%stored) }
	for _, callers := range []int{1, 16, 256} {
		b.Run(fmt.Sprint(callers), func(b *testing.B) {
			keys, secrets := make([]func() error, callers), make([]func() error, callers)
			for i := range callers {
				app := s.newAppClient(address)
				defer app.Close()
				keys[i] = func() error {
					_, _, err := app.Key(b.Context(), api.KeyRequest{Constraint: constraint, Name: name(), Purpose: "aes-256", Newest: true})
					return err
				}
				secrets[i] = func() error {
					_, err := app.Secret(b.Context(), constraint, name())
					return err
				}
			}
			all := rounds{}
			for b.Loop() {
				_, keyRate, _ := measureCalls(b, keys, time.Second)
				_, secretRate, _ := measureCalls(b, secrets, time.Second)
				b.Logf("%.0f keys/s, %.0f secrets/s", keyRate, secretRate)
				all.addFigure("of-keys", secretRate/keyRate)
			}
			all.reportMedians(b)
		})
	}
}
