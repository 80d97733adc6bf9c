package wire

import (
	"crypto"
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/python"
)

// Deployment is the owner's signed statement that a bundle is in force.
type Deployment struct {
	Project   string            `cbor:"1,keyasint"` // the project's name, 1 to MaxName bytes
	Owner     ed25519.PublicKey `cbor:"2,keyasint"`
	Runtime   string            `cbor:"3,keyasint"` // the canonical constraint of the runtime it is for
	CodeHash  CodeHash          `cbor:"4,keyasint"`
	Sequence  uint64            `cbor:"5,keyasint"` // from 1; must exceed the one in force
	Signature []byte            `cbor:"6,keyasint"` // Ed25519 over everything else
	// Settings is the result of Settings.Encode. A deployment without settings has the same encoding and signature as in the first release.
	Settings []byte `cbor:"7,keyasint,omitempty" since:"3,signed"`
}

// ProjectID returns the project that the statement is about.
func (d *Deployment) ProjectID() (ProjectID, error) { return ProjectIDOf(d.Owner, d.Project) }

// SignedBytes returns the bytes that the owner signs: the project's id and every field. A deployment with settings has its own label, so
// nobody can add or remove them.
func SignedBytes(d *Deployment, id ProjectID) []byte {
	label, fields := "claviger/functions/deployment/v1", [][]byte{
		id[:], d.Owner, []byte(d.Project), []byte(d.Runtime), d.CodeHash[:], binary.BigEndian.AppendUint64(nil, d.Sequence),
	}
	if len(d.Settings) > 0 {
		label, fields = "claviger/functions/deployment/v2", append(fields, d.Settings)
	}
	return framing.Fields(label, fields...)
}

// SignDeployment makes a deployment of code with the owner's Ed25519 key, which
// may sit in hardware behind the crypto.Signer.
func SignDeployment(owner crypto.Signer, project, runtime string, code []byte, sequence uint64) (Deployment, error) {
	return SignDeploymentWith(owner, project, runtime, code, sequence, Settings{})
}

// SignDeploymentWith is SignDeployment with settings. Runtimes that are older than
// settings refuse such a deployment: ErrOutdated.
func SignDeploymentWith(owner crypto.Signer, project, runtime string, code []byte, sequence uint64, settings Settings) (Deployment, error) {
	pub, ok := owner.Public().(ed25519.PublicKey)
	if !ok {
		return Deployment{}, fmt.Errorf("%w: the owner's key is not Ed25519", ErrFormat)
	}
	settings.webAssembly = engineapi.IsModule(code)
	signed, err := settings.Encode()
	if err != nil {
		return Deployment{}, err
	}
	d := Deployment{Project: project, Owner: pub, Runtime: runtime, CodeHash: HashCode(code), Sequence: sequence, Settings: signed}
	if err := d.checkSizes(code, settings.Limits); err != nil {
		return Deployment{}, err
	}
	if err := settings.checkFor(d.CodeHash); err != nil {
		return Deployment{}, err
	}
	id, err := d.ProjectID()
	if err != nil {
		return Deployment{}, err
	}
	d.Signature, err = owner.Sign(nil, SignedBytes(&d, id), crypto.Hash(0))
	if err != nil {
		return Deployment{}, fmt.Errorf("functions: signing the deployment: %w", err)
	}
	return d, nil
}

func (d *Deployment) checkSizes(code []byte, l Limits) error {
	if l.Bundle == 0 && (engineapi.IsModule(code) || python.IsBundle(code)) { // they have whole libraries in them
		l.Bundle = MostCode
	}
	switch l = WithDefaults(l); {
	case len(code) == 0 || int64(len(code)) > l.Bundle:
		return fmt.Errorf("%w: a bundle of this project must have 1 to %d bytes, not %d; raise limits.bundle in the project's settings", ErrTooLarge, l.Bundle, len(code))
	case len(d.Runtime) == 0 || len(d.Runtime) > MaxRuntime:
		return fmt.Errorf("%w: a runtime's constraint must have 1 to %d bytes", ErrFormat, MaxRuntime)
	case d.Sequence == 0:
		return fmt.Errorf("%w: sequence numbers begin at 1", ErrFormat)
	}
	return nil
}

// CheckSuccessor decides whether a deployment may follow the last one, which is in force or was deleted.
func CheckSuccessor(d *Deployment, before *Deployment) *CallError {
	if d.Sequence <= before.Sequence {
		return Refuse(CodeStaleSequence, "the last deployment has sequence %d; sign this one with a higher one", before.Sequence)
	}
	promised, err := ParseSettings(before.Settings)
	if err != nil {
		return Refuse(CodeInternal, "the current settings: %v", err)
	}
	now, err := ParseSettings(d.Settings)
	if promised.Data == DataSealed && (err != nil || d.CodeHash != before.CodeHash || now.Data != DataSealed) {
		return Refuse(CodeSealed, "the project is immutable: it accepts only code %s with data: sealed; create a new project for other code", before.CodeHash)
	}
	return nil
}

// VerifyDeployment checks a deployment that came for a project of this runtime, with its
// code. Every check has its own refusal; all of them precede any use of the code.
func VerifyDeployment(d *Deployment, project ProjectID, runtime string, code []byte) *CallError {
	if refused := VerifyOwner(d, project, runtime, code); refused != nil {
		return refused
	}
	return VerifyCode(d, code)
}

// VerifyOwner is the first half of VerifyDeployment. It takes little time.
func VerifyOwner(d *Deployment, project ProjectID, runtime string, code []byte) *CallError {
	if err := d.checkSizes(code, largestLimits); err != nil {
		return Refuse(CodeBadBundle, "%v", err)
	}
	// The id is the hash of the owner's key: another key is another project.
	id, err := d.ProjectID()
	if err != nil || id != project {
		return Refuse(CodeNotOwner, "the deployment's owner and name do not match project %s", project)
	}
	// A deployment for another runtime must not be carried over by its holder.
	if d.Runtime != runtime {
		return Refuse(CodeWrongRuntime, "sign the deployment for this runtime's constraint")
	}
	if !ed25519.Verify(d.Owner, SignedBytes(d, id), d.Signature) {
		return Refuse(CodeBadSignature, "the signature does not verify with the owner's key")
	}
	return nil
}

// VerifyCode is the second half of VerifyDeployment. It may unpack a module.
func VerifyCode(d *Deployment, code []byte) *CallError {
	if HashCode(code) != d.CodeHash {
		return Refuse(CodeHashMismatch, "the code is not the one that was signed")
	}
	s, err := ParseSettings(d.Settings)
	if errors.Is(err, errSetting) {
		return Refuse(CodeOutdated, "%v; ask the function host's operator to update it", err)
	}
	if err = errors.Join(err, s.checkFor(d.CodeHash), d.checkSizes(code, s.Limits)); err != nil {
		return Refuse(CodeBadBundle, "%v", err)
	}
	return nil
}
