package app

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path"
	"time"

	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/webhost"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// letterKey is one version of the key that decrypts letters, which are the encrypted messages of clients. No stored data depends on this
// key, so its versions need no hold.
type letterKey struct {
	identity    *mail.Identity
	attestation http.Handler // serves the attestation of this version's public key
}

// letterKeys are the live versions of that key.
type letterKeys struct{ *workloadkeys.Ring[letterKey] }

// openMailbox opens the app's mailbox and adds it to the web host.
func (a *App) openMailbox(ctx context.Context, mux *http.ServeMux) error {
	if len(a.cfg.Topics) == 0 {
		return nil
	}
	store, err := a.Map(ctx, ownMapName)
	if err != nil {
		return err
	}
	ring, err := workloadkeys.NewRing(ctx, a.policyKeys, a.letterKeyName(), a.newLetterKey)
	if err != nil {
		return fmt.Errorf("app: getting the mail key: %w", a.explainRefusal(ctx, err))
	}
	keys := letterKeys{ring}

	a.Box, err = mailbox.New(mailbox.Config{
		Versions: keys.listIdentities,
		Store:    store,
		Topics:   a.durableTopics(),
		Beside:   a.maps.countChangesOutsideLetter, // lets the mailbox notice effects that a failed letter leaves behind
		Padding:  a.cfg.Padding,
		Logger:   a.Log,
	})
	if err != nil {
		return err
	}

	host, err := webhost.New(webhost.Config{Mailbox: a.Box, Origins: a.cfg.Origins, Ready: a.Ready})
	if err != nil {
		return err
	}
	a.letterKeys.Store(&keys)
	mux.HandleFunc("/enclave/", func(w http.ResponseWriter, r *http.Request) {
		if path.Base(r.URL.Path) == "attestation" {
			keys.Newest().attestation.ServeHTTP(w, r)
			return
		}
		host.ServeHTTP(w, r)
	})
	return nil
}

func (a *App) newLetterKey(_ context.Context, version uint64, key secret.Key) (k letterKey, err error) {
	k.identity, err = mail.NewIdentity(key)
	if err != nil {
		return k, err
	}
	recipient := k.identity.Recipient()
	source, err := attested.NewSource(attested.Config{
		Quote: func(ctx context.Context, reportData [64]byte) ([]byte, error) {
			if err := a.checkNewestLetterKey(ctx, version, api.ID(reportData[:32])); err != nil {
				return nil, err
			}
			return a.TEE.Quote(ctx, reportData)
		},
		KeyOfSigner: a.cfg.SealToSigner,
		KeyRotates:  workloadkeys.Rotates(a.policyKeys),
		Collateral:  a.place.Collateral,
		KeyType:     recipient.Suite().String(),
		PublicKey:   recipient.Bytes(),
		Clock:       a.place.Clock,
	})
	if err != nil {
		return k, err
	}
	k.attestation, err = webhost.New(webhost.Config{Attestation: source, Origins: a.cfg.Origins})
	return k, err
}

// newestKeyTimeout limits the request of checkNewestLetterKey.
const newestKeyTimeout = 3 * time.Second

// checkNewestLetterKey asks the cluster whether a version is the newest, as a sender would. Otherwise a host could hide a rotation
// from the app, which would keep attesting a key that a revoked build knows. Ring.Refresh would not do: it succeeds while a restore
// may have lost a rotation, and anonymous callers can fill its queue.
func (a *App) checkNewestLetterKey(ctx context.Context, version uint64, nonce api.ID) error {
	if !workloadkeys.Rotates(a.policyKeys) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, newestKeyTimeout)
	defer cancel()
	newest, err := a.policyKeys.NewestPublicKey(ctx, a.letterKeyName(), nonce)
	if err != nil {
		return fmt.Errorf("the cluster has not confirmed the newest mail key: %w", err)
	}
	if counter := newest.Version.Counter; counter != version {
		return errors.Join(fmt.Errorf("the mail key was just rotated to version %d", counter), a.letterKeys.Load().Refresh(ctx))
	}
	return nil
}

func (a *App) letterKeyName() string { return a.cfg.Name + "/letters" }

// listIdentities implements mailbox.Config.Versions.
func (keys letterKeys) listIdentities(ctx context.Context, refresh bool) (list []*mail.Identity, err error) {
	if refresh {
		if err := keys.Refresh(ctx); err != nil {
			return nil, err
		}
	}
	for _, k := range keys.All() {
		list = append(list, k.identity)
	}
	return list, nil
}

// letterKeyTimeout limits one attempt to fetch new versions of the key.
const letterKeyTimeout = 10 * time.Second

// letterKeyFollower returns a callback for Session.Follow. The callback updates the letter keys after a rotation.
func (a *App) letterKeyFollower(ctx context.Context) func() {
	var lastWarned workloadkeys.Span // limits the warnings to one for each change of the versions
	return func() {
		live := a.policyKeys.Live()
		keys := a.letterKeys.Load()
		if keys == nil {
			return
		}
		followCtx, cancel := context.WithTimeout(ctx, letterKeyTimeout)
		defer cancel()
		if err := keys.Follow(followCtx); err != nil && ctx.Err() == nil && live != lastWarned {
			lastWarned = live
			a.Log.Warn("the mail key could not be updated after a rotation; retrying", "error", err)
		}
	}
}
