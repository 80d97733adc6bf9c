package ratls

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
)

// nitroAttester is an enclave on AWS. Edit changes the request for each document.
func (b *fixture) nitroAttester(edit func(*simpki.NitroDocument)) func(context.Context, [64]byte) (Evidence, error) {
	return func(_ context.Context, reportData [64]byte) (Evidence, error) {
		p, err := b.platformNamed("aws")
		if err != nil {
			return Evidence{}, err
		}
		pcr := bytes.Repeat([]byte{1}, 48)
		d := simpki.NitroDocument{At: instant, PCRs: map[int][]byte{0: pcr, 1: pcr, 2: pcr}, UserData: reportData[:]}
		edit(&d)
		quote, err := p.QuoteNitro(d)
		return Evidence{Quote: quote}, err
	}
}

func (b *fixture) verifyNitro(ev Evidence, at time.Time) (*attest.Verified, error) {
	quote, err := attest.ParseEvidence(ev.Quote)
	if err != nil {
		return nil, err
	}
	return b.verifier.Verify(quote, nil, at)
}

func TestChannelRequiresExactUserData(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for length, want := range map[int]error{64: nil, 0: attest.ErrUserData, 63: attest.ErrUserData, 65: attest.ErrUserData} {
		client, server := clientConfig(b, "app"), serverConfig(b, "node")
		client.Attest = b.nitroAttester(func(d *simpki.NitroDocument) { d.UserData = append(d.UserData, 0)[:length] })
		server.Verify = func(_ context.Context, _ Hello, ev Evidence) (*attest.Verified, error) {
			return b.verifyNitro(ev, instant)
		}
		if c, s := connectPair(t, client, server); !errors.Is(s.err, want) || (c.err == nil) != (want == nil) {
			t.Errorf("%d bytes: client %v, server %v", length, c.err, s.err)
		}
	}
}

// A Boot never presents an expired Nitro document, however short its lifetime and however rarely the Boot is used.
func TestBootRenewsAWSDocumentsInTime(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for _, lifetime := range []time.Duration{time.Minute, 8 * time.Minute, 3 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			now := instant
			boot := &Boot{Clock: func() time.Time { return now }, Attest: b.nitroAttester(func(d *simpki.NitroDocument) { d.At, d.LeafLife = now, lifetime })}
			for _, minutes := range []time.Duration{0, 2, 2, 9, 24, 200} {
				now = now.Add(minutes * time.Minute)
				ev, err := boot.Evidence(t.Context())
				if err == nil {
					_, err = b.verifyNitro(ev, now)
				}
				if err != nil {
					t.Errorf("leaves of %v, at %v: %v", lifetime, now, err)
				}
				synctest.Wait() // for a renewal in the background
			}
		})
	}
}
