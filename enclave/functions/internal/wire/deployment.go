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

// Deployment is the owner's signed statement that a bundle is the project's current code.
type Deployment struct {
	Project   string            `cbor:"1,keyasint"` // the project's name, 1 to MaxName bytes
	Owner     ed25519.PublicKey `cbor:"2,keyasint"`
	Runtime   string            `cbor:"3,keyasint"` // the canonical constraint of the runtime that it is meant for
	CodeHash  CodeHash          `cbor:"4,keyasint"`
	Sequence  uint64            `cbor:"5,keyasint"` // starts at 1, and must exceed that of the current deployment
	Signature []byte            `cbor:"6,keyasint"` // Ed25519, over all other fields
	// Settings is the result of Settings.Encode. A deployment without settings has the same encoding and signature as
	// in the first software release.
	Settings []byte `cbor:"7,keyasint,omitempty" since:"3,signed"`
}

// ProjectID returns the id of the project that the deployment belongs to.
func (d *Deployment) ProjectID() (ProjectID, error) { return ProjectIDOf(d.Owner, d.Project) }

// SignedBytes returns the bytes that the owner signs: the project's id and every field. A deployment with settings is
// signed under a different label, so nobody can add or remove the settings.
func SignedBytes(d *Deployment, id ProjectID) []byte {
	label := "claviger/functions/deployment/v1"
	fields := [][]byte{
		id[:], d.Owner, []byte(d.Project), []byte(d.Runtime), d.CodeHash[:], binary.BigEndian.AppendUint64(nil, d.Sequence),
	}
	if len(d.Settings) > 0 {
		label = "claviger/functions/deployment/v2"
		fields = append(fields, d.Settings)
	}
	return framing.Fields(label, fields...)
}

// SignDeployment signs a deployment of code with the owner's Ed25519 key. The crypto.Signer may keep that key in hardware.
func SignDeployment(owner crypto.Signer, project, runtime string, code []byte, sequence uint64) (Deployment, error) {
	return SignDeploymentWith(owner, project, runtime, code, sequence, Settings{})
}

// SignDeploymentWith is like SignDeployment, and also signs settings.
func SignDeploymentWith(owner crypto.Signer, project, runtime string, code []byte, sequence uint64, settings Settings) (Deployment, error) {
	pub, ok := owner.Public().(ed25519.PublicKey)
	if !ok {
		return Deployment{}, fmt.Errorf("%w: the owner's key is not Ed25519", ErrFormat)
	}
	settings.webAssembly = engineapi.IsModule(code)
	encodedSettings, err := settings.Encode()
	if err != nil {
		return Deployment{}, err
	}
	d := Deployment{Project: project, Owner: pub, Runtime: runtime, CodeHash: HashCode(code), Sequence: sequence, Settings: encodedSettings}
	if err := d.checkSizes(code, settings.Limits); err != nil {
		return Deployment{}, err
	}
	if err := settings.checkForCode(d.CodeHash); err != nil {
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
	if l.Bundle == 0 && (engineapi.IsModule(code) || python.IsBundle(code)) { // such code contains whole libraries
		l.Bundle = MostCode
	}
	l = WithDefaults(l)
	switch {
	case len(code) == 0 || int64(len(code)) > l.Bundle:
		return fmt.Errorf("%w: a bundle of this project must have 1 to %d bytes, not %d; raise limits.bundle in the project's settings",
			ErrTooLarge, l.Bundle, len(code))
	case len(d.Runtime) == 0 || len(d.Runtime) > MaxRuntime:
		return fmt.Errorf("%w: a runtime's constraint must have 1 to %d bytes", ErrFormat, MaxRuntime)
	case d.Sequence == 0:
		return fmt.Errorf("%w: sequence numbers begin at 1", ErrFormat)
	}
	return nil
}

// CheckSuccessor checks that d may replace the deployment before it, which is either current or was deleted.
func CheckSuccessor(d *Deployment, before *Deployment) *CallError {
	if d.Sequence <= before.Sequence {
		return Refuse(CodeStaleSequence, "the last deployment has sequence %d; sign this one with a higher one", before.Sequence)
	}
	previous, err := ParseSettings(before.Settings)
	if err != nil {
		return Refuse(CodeInternal, "the current settings: %v", err)
	}
	next, err := ParseSettings(d.Settings)
	keepsSealedCode := err == nil && d.CodeHash == before.CodeHash && next.Data == DataSealed
	if previous.Data == DataSealed && !keepsSealedCode {
		return Refuse(CodeSealed, "the project is immutable: it accepts only code %s with data: sealed; create a new project for other code", before.CodeHash)
	}
	return nil
}

// VerifyDeployment verifies a deployment and its code for a project of this runtime. Each check has its own refusal, and
// all checks happen before the code is used.
func VerifyDeployment(d *Deployment, project ProjectID, runtime string, code []byte) *CallError {
	if refused := VerifyOwner(d, project, runtime, code); refused != nil {
		return refused
	}
	return VerifyCode(d, code)
}

// VerifyOwner is the first half of VerifyDeployment. It checks the sizes, the project, the runtime and the signature, which
// is cheap.
func VerifyOwner(d *Deployment, project ProjectID, runtime string, code []byte) *CallError {
	if err := d.checkSizes(code, largestLimits); err != nil {
		return Refuse(CodeBadBundle, "%v", err)
	}
	// The project id is a hash over the owner's key, so a different key means a different project.
	id, err := d.ProjectID()
	if err != nil || id != project {
		return Refuse(CodeNotOwner, "the deployment's owner and name do not match project %s", project)
	}
	// Someone who has a deployment that was signed for another runtime must not be able to replay it here.
	if d.Runtime != runtime {
		return Refuse(CodeWrongRuntime, "sign the deployment for this runtime's constraint")
	}
	if !ed25519.Verify(d.Owner, SignedBytes(d, id), d.Signature) {
		return Refuse(CodeBadSignature, "the signature does not verify with the owner's key")
	}
	return nil
}

// VerifyCode is the second half of VerifyDeployment. It checks the code hash and the settings, and may have to decompress
// a module.
func VerifyCode(d *Deployment, code []byte) *CallError {
	if HashCode(code) != d.CodeHash {
		return Refuse(CodeHashMismatch, "the code is not the one that was signed")
	}
	s, err := ParseSettings(d.Settings)
	if errors.Is(err, errUnknownSetting) {
		return Refuse(CodeOutdated, "%v; ask the function host's operator to update it", err)
	}
	err = errors.Join(err, s.checkForCode(d.CodeHash), d.checkSizes(code, s.Limits))
	if err != nil {
		return Refuse(CodeBadBundle, "%v", err)
	}
	return nil
}
