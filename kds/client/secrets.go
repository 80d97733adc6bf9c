package client

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// maxSecretPages limits the pages that Secrets reads. All secrets that a cluster can store fit into that many pages.
const maxSecretPages = 2048

// ErrSecretValue means that the writer of a secret has signed a value that cannot be read. The remedy is a new version.
var ErrSecretValue = errors.New("kds client: the secret was not written correctly; put it again")

// Secret is the newest version of a stored secret. The value is left out when a Secret is formatted or encoded as JSON.
type Secret struct {
	api.SecretInfo
	Value []byte `json:"-"`
	// Epoch is the cluster's epoch at the read. Within an epoch, versions only rise. A recovery that loses entries can bring an
	// earlier version back.
	Epoch   uint64
	Receipt api.Receipt
}

// String describes the secret without its value.
func (s Secret) String() string {
	return fmt.Sprintf("client.Secret{%s version %d value redacted}", s.Name, s.Version)
}

// GoString returns the same text as String.
func (s Secret) GoString() string { return s.String() }

// Fields returns the variables of a secret in the format api.SecretFields.
func (s *Secret) Fields() (map[string]string, error) {
	if s.Format != api.SecretFields {
		return nil, fmt.Errorf("kds client: the secret %s is a plain value, and has no fields", s.Name)
	}
	var fields map[string]string
	if json.Unmarshal(s.Value, &fields) != nil || fields == nil { // drop the JSON error, because it could contain the value
		return nil, fmt.Errorf("%w: %s is not a JSON object of strings", ErrSecretValue, s.Name)
	}
	return fields, nil
}

// Secret reads a secret of a policy. The constraint is POLICY:<id>. If the secret does not exist, the error is an *api.Problem
// with api.CodeNoSecret. Only an enclave that the policy accepts gets that answer.
func (c *Client) Secret(ctx context.Context, constraint, name string) (*Secret, error) {
	if c.cfg.Attest == nil {
		return nil, ErrNoEvidence
	}
	req := api.SecretRequest{Constraint: constraint, Name: name}
	parsed, err := checkRequest(&req, constraint)
	if err != nil {
		return nil, err
	}
	var reply api.SecretReply
	defer func() { clear(reply.Key) }()
	err = c.runCall(ctx, call{http.MethodPost, pathReadSecret, req, &reply, func(epoch uint64) error {
		record, err := c.checkRecord(&reply.Receipt, parsed, api.RecordSecret, name, epoch)
		if err != nil {
			return err
		}
		if reply.Secret.Name != name || reply.Secret.Version != record.Counter {
			return fmt.Errorf("it is version %d of %.128q, and the receipt is for version %d", reply.Secret.Version, reply.Secret.Name, record.Counter)
		}
		return nil
	}})
	if err != nil {
		return nil, err
	}
	aead, err := secretCipher(reply.Key)
	if err != nil {
		return nil, err
	}
	// The nonce is part of the ciphertext. The empty destination keeps an empty value from being nil.
	value, err := aead.Open([]byte{}, nil, reply.Ciphertext, nil)
	if err != nil {
		return nil, fmt.Errorf("%w: version %d of %s cannot be decrypted", ErrSecretValue, reply.Secret.Version, name)
	}
	return &Secret{SecretInfo: reply.Secret, Value: value, Epoch: reply.Receipt.Epoch, Receipt: reply.Receipt}, nil
}

// checkRecord verifies that a receipt records the release of this name and purpose, in this cluster, epoch and realm
// (hardware or simulated, production or debug).
func (c *Client) checkRecord(receipt *api.Receipt, constraint policy.Constraint, purpose, name string, epoch uint64) (*api.Record, error) {
	record, err := receipt.Verify(c.identityKey(), c.cfg.ClusterID)
	if err != nil {
		return nil, err
	}
	if record.Constraint != constraint.String() || record.Purpose != purpose || record.Name != name {
		return nil, fmt.Errorf("%w: it records a different key release than this reply", api.ErrReceipt)
	}
	return record, c.checkRealmAndEpoch(record.Realm, record.Epoch, constraint, epoch)
}

func secretCipher(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil || len(key) != 32 {
		return nil, fmt.Errorf("%w: a key of %d bytes", ErrReply, len(key))
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// DraftSecret encrypts a value as the next version of a secret. The format is api.SecretBytes or api.SecretFields. The result has
// no signatures yet. A writer or the approvers must sign its Statement. WriteSecret accepts it until the end of lastDay.
func (c *Client) DraftSecret(ctx context.Context, policyID api.ID, name, format string, value []byte, lastDay time.Time) (api.SecretWrite, error) {
	if len(value) > api.MaxSecret {
		return api.SecretWrite{}, fmt.Errorf("%w: a secret of %d bytes, the limit is %d", api.ErrTooLarge, len(value), api.MaxSecret)
	}
	if format == api.SecretFields {
		s := Secret{SecretInfo: api.SecretInfo{Format: format}, Value: value}
		if _, err := s.Fields(); err != nil {
			return api.SecretWrite{}, fmt.Errorf("%w: the fields of a secret are a JSON object of strings", api.ErrMalformed)
		}
	}
	statement, draft, err := c.requestDraft(ctx, policyID, name, lastDay)
	defer clear(draft.Key)
	if err != nil {
		return api.SecretWrite{}, err
	}
	aead, err := secretCipher(draft.Key)
	if err != nil {
		return api.SecretWrite{}, err
	}
	ciphertext := aead.Seal(nil, nil, value, nil) // the cipher chooses the nonce, and puts it into the ciphertext
	statement.Format = format
	statement.Salt = draft.Salt
	statement.Ciphertext = sha256.Sum256(ciphertext)
	text, err := statement.Marshal()
	return api.SecretWrite{Statement: string(text), Ciphertext: ciphertext}, err
}

// DraftDeletion is like DraftSecret, but the result deletes the secret.
func (c *Client) DraftDeletion(ctx context.Context, policyID api.ID, name string, lastDay time.Time) (api.SecretWrite, error) {
	statement, draft, err := c.requestDraft(ctx, policyID, name, lastDay)
	clear(draft.Key)
	if err != nil {
		return api.SecretWrite{}, err
	}
	statement.Delete = true
	text, err := statement.Marshal()
	return api.SecretWrite{Statement: string(text)}, err
}

// requestDraft asks the cluster for the version and the encryption key of a secret's next value. It returns them with a statement
// that the caller completes. The caller must clear the draft's key, even after an error.
func (c *Client) requestDraft(ctx context.Context, policyID api.ID, name string, lastDay time.Time) (*govern.SecretStatement, api.SecretDraft, error) {
	req := api.SecretRequest{Constraint: policy.Governed(policyID).String(), Name: name}
	var draft api.SecretDraft
	if err := req.Check(); err != nil {
		return nil, draft, err
	}
	err := c.runCall(ctx, call{http.MethodPost, "/v1/secrets/draft", req, &draft, func(epoch uint64) error {
		if draft.ClusterID != c.cfg.ClusterID || draft.Epoch < epoch {
			return fmt.Errorf("it belongs to cluster %s, epoch %d", draft.ClusterID, draft.Epoch)
		}
		return nil
	}})
	statement := &govern.SecretStatement{
		Claviger:   govern.SecretLabel,
		Cluster:    draft.ClusterID,
		Epoch:      draft.Epoch,
		Policy:     policyID,
		PolicyName: draft.PolicyName,
		Secret:     name,
		Version:    draft.Version,
		Expires:    lastDay.UTC().Format(time.DateOnly),
	}
	return statement, draft, err
}

// WriteSecret sends a signed write. The cluster accepts a repetition of the newest write, and changes nothing. So a call may be
// repeated if its answer was lost.
func (c *Client) WriteSecret(ctx context.Context, write api.SecretWrite) (api.SecretInfo, error) {
	if err := write.Check(); err != nil {
		return api.SecretInfo{}, err
	}
	statement, err := govern.ParseSecret([]byte(write.Statement))
	if err != nil {
		return api.SecretInfo{}, err
	}
	var info api.SecretInfo
	err = c.runCall(ctx, call{http.MethodPost, "/v1/secrets/write", write, &info, func(uint64) error {
		if info.Name != statement.Secret || info.Version != statement.Version {
			return fmt.Errorf("the response is for version %d of %.128q", info.Version, info.Name)
		}
		return nil
	}})
	if err != nil {
		return api.SecretInfo{}, err
	}
	return info, nil
}

// Secrets lists all secrets of a policy after req.After, without their values.
func (c *Client) Secrets(ctx context.Context, req api.SecretListRequest) (api.SecretList, error) {
	if _, err := checkRequest(&req, req.Constraint); err != nil {
		return api.SecretList{}, err
	}
	if req.Statement == "" && c.cfg.Attest == nil { // the request must be authorized by a statement or by evidence
		return api.SecretList{}, ErrNoEvidence
	}
	var all []api.SecretInfo
	for range maxSecretPages {
		var page api.SecretList
		checkReply := func(uint64) error { return checkPage(&page, req.After) }
		if err := c.runCall(ctx, call{http.MethodPost, "/v1/secrets/list", req, &page, checkReply}); err != nil {
			return api.SecretList{}, err
		}
		all = append(all, page.Secrets...)
		if !page.More {
			page.Secrets = all
			return page, nil
		}
		req.After = all[len(all)-1].Name // checkPage has refused an empty page with More
	}
	return api.SecretList{}, fmt.Errorf("%w: more than %d secrets", api.ErrTooLarge, len(all))
}

// checkPage accepts only valid names in order, because programs use them as paths.
func checkPage(page *api.SecretList, after string) error {
	if len(page.Secrets) > api.MaxSecretPage || (page.More && len(page.Secrets) == 0) {
		return fmt.Errorf("a page of %d secrets", len(page.Secrets))
	}
	for _, s := range page.Secrets {
		if s.Name <= after || api.CheckSecretName(s.Name) != nil {
			return fmt.Errorf("the secret %.128q after %q", s.Name, after)
		}
		after = s.Name
	}
	return nil
}
