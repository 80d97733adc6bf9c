package state

import (
	"bytes"
	"errors"
	"io"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Size limits, in bytes, for the secrets section of a snapshot and for the values in it. A secret is charged at least its
// encoded size, so all secrets fit into secretsRoom.
const (
	maxSecretsSize = maxSecretsHead + MaxTeams*maxRightsValue + secretsRoom
	maxSecretsHead = 8 << 10
	maxRightsValue = 64 + api.MaxTeamDomains*256
	maxSecretValue = api.MaxSecret + 1<<10
)

var errSecretRows = errors.New("the secrets, rights or clocks are inconsistent with the state")

// secretsSnapshot is the header of the secrets section, which exists from LevelSecrets on. The order in a snapshot is: holds,
// this header, sorted rights, sorted secrets.
type secretsSnapshot struct {
	_                     struct{} `cbor:",toarray"`
	Authority             authority
	Lost, Rights, Secrets uint64
}

func (d *data) writeSecrets(w io.Writer) (int64, error) {
	if d.level < LevelSecrets {
		return 0, nil
	}
	out := newValueWriter(w)
	out.write(secretsSnapshot{Authority: d.authority, Lost: d.secrets.lossEpoch, Rights: uint64(d.teamRights.len()), Secrets: uint64(d.secrets.rows.count)})
	for _, r := range d.teamRights.iterateFrom(nil) {
		out.write(r)
	}
	for s := range d.secrets.rows.iterateFrom([32]byte{}, "") {
		out.write(s)
	}
	return out.flush()
}

// restoreSecrets reads clocks, rights and secrets, and refuses values that Apply cannot produce. The policies must be restored
// first.
func (d *data) restoreSecrets(src *snapshotReader) error {
	if d.level < LevelSecrets {
		return nil
	}
	var head secretsSnapshot
	if err := src.readValue(maxSecretsHead, &head); err != nil {
		return err
	}
	d.authority, d.secrets.lossEpoch = head.Authority, head.Lost
	if d.authority.Clocks = orNil(d.authority.Clocks); head.Lost > d.epoch {
		return errSecretRows
	}
	if err := d.authority.checkRestored(d); err != nil {
		return err
	}
	var team string
	for range head.Rights {
		r := new(api.TeamRights)
		if err := src.readValue(maxRightsValue, r); err != nil {
			return err
		}
		if r.Name <= team || r.Check() != nil || d.setRights(r) != nil {
			return errSecretRows
		}
		team = r.Name
	}
	var last []byte
	for range head.Secrets {
		s := new(Secret)
		if err := src.readValue(maxSecretValue, s); err != nil {
			return err
		}
		p, known := d.policies.get(s.Policy)
		key := secretKey(s.Policy, s.Name)
		if !known || bytes.Compare(last, key) >= 0 || !d.validRestoredSecret(s) {
			return errSecretRows
		}
		last, s.Ciphertext = key, orNil(s.Ciphertext)
		if d.secrets.replaceSecret(p.teamName(), nil, s); d.secrets.usedBytes > secretsRoom {
			return ErrFull
		}
	}
	return nil
}

func (d *data) validRestoredSecret(s *Secret) bool {
	stored := (s.Format == api.SecretBytes || s.Format == api.SecretFields) && s.Salt != [32]byte{} &&
		len(s.Ciphertext) >= api.SecretOverhead && len(s.Ciphertext) <= api.MaxSecret+api.SecretOverhead
	deleted := s.Deleted() && s.Salt == [32]byte{} && len(s.Ciphertext) == 0
	return (stored || deleted) && api.CheckSecretName(s.Name) == nil && s.Version > 0 && s.Time > 0 && s.Time <= maxUnix &&
		s.Epoch > 0 && s.Epoch <= d.epoch && s.Generation > 0 && s.Generation <= d.generation &&
		len(s.Writers) > 0 && len(s.Writers) <= govern.MaxApprovers
}
