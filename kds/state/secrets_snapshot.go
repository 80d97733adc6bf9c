package state

import (
	"bytes"
	"errors"
	"io"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Size limits, in bytes, for the secrets section of a snapshot and for the values in it. A secret is charged at least its
// encoded size, so the encoded secrets take at most secretsCapacity.
const (
	maxSecretsSize = maxSecretsHead + MaxTeams*maxRightsValue + secretsCapacity // the whole section
	maxSecretsHead = 8 << 10                                                    // the secretsSnapshot
	maxRightsValue = 64 + api.MaxTeamDomains*256                                // the rights of one team
	maxSecretValue = api.MaxSecret + 1<<10                                      // one Secret
)

var errSecretRows = errors.New("the secrets, rights or clocks are inconsistent with the state")

// secretsSnapshot is the header of the secrets section, which exists from LevelSecrets on. The order in a snapshot is: holds,
// this header, sorted rights, sorted secrets.
type secretsSnapshot struct {
	_               struct{} `cbor:",toarray"`
	Authority       authority
	Lost            uint64 // the epoch of the last recovery that lost entries
	Rights, Secrets uint64 // how many of each follow
}

func (d *data) writeSecrets(w io.Writer) (int64, error) {
	if d.level < LevelSecrets {
		return 0, nil
	}
	out := newValueWriter(w)
	out.write(secretsSnapshot{
		Authority: d.authority,
		Lost:      d.secrets.lossEpoch,
		Rights:    uint64(d.teamRights.len()),
		Secrets:   uint64(d.secrets.rows.count),
	})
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
	if head.Lost > d.epoch {
		return errSecretRows
	}
	d.secrets.lossEpoch = head.Lost
	d.authority = head.Authority
	d.authority.Clocks = orNil(d.authority.Clocks)
	if err := d.authority.checkRestored(d); err != nil {
		return err
	}
	if err := d.restoreTeamRights(src, head.Rights); err != nil {
		return err
	}
	return d.restoreSecretRows(src, head.Secrets)
}

// restoreTeamRights reads the rights of n teams, which must be sorted by name.
func (d *data) restoreTeamRights(src *snapshotReader, n uint64) error {
	var lastName string
	for range n {
		r := new(api.TeamRights)
		if err := src.readValue(maxRightsValue, r); err != nil {
			return err
		}
		if r.Name <= lastName || r.Check() != nil {
			return errSecretRows
		}
		if err := d.setRights(r); err != nil {
			return errSecretRows
		}
		lastName = r.Name
	}
	return nil
}

// restoreSecretRows reads n secrets, which must be sorted by policy and name.
func (d *data) restoreSecretRows(src *snapshotReader, n uint64) error {
	var lastKey []byte
	for range n {
		s := new(Secret)
		if err := src.readValue(maxSecretValue, s); err != nil {
			return err
		}
		p, known := d.policies.get(s.Policy)
		key := secretKey(s.Policy, s.Name)
		if !known || bytes.Compare(lastKey, key) >= 0 || !d.validRestoredSecret(s) {
			return errSecretRows
		}
		lastKey = key

		s.Ciphertext = orNil(s.Ciphertext)
		d.secrets.replaceSecret(p.teamName(), nil, s)
		if d.secrets.usedBytes > secretsCapacity {
			return ErrFull
		}
	}
	return nil
}

// validRestoredSecret reports whether Apply could have produced a secret that was read from a snapshot.
func (d *data) validRestoredSecret(s *Secret) bool {
	switch {
	case api.CheckSecretName(s.Name) != nil || s.Version == 0:
		return false
	case s.Time <= 0 || s.Time > maxUnix:
		return false
	case s.Epoch == 0 || s.Epoch > d.epoch:
		return false
	case s.Generation == 0 || s.Generation > d.generation:
		return false
	case len(s.Writers) == 0 || len(s.Writers) > govern.MaxApprovers:
		return false
	}

	hasSalt := s.Salt != [32]byte{}
	if s.Deleted() {
		return !hasSalt && len(s.Ciphertext) == 0
	}
	knownFormat := s.Format == api.SecretBytes || s.Format == api.SecretFields
	validLength := len(s.Ciphertext) >= api.SecretOverhead && len(s.Ciphertext) <= api.MaxSecret+api.SecretOverhead
	return knownFormat && hasSalt && validLength
}
