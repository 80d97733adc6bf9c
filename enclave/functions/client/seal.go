package client

import (
	"cmp"
	"encoding/json"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
)

// Result holds a function's return value and its log.
type Result struct {
	Value         json.RawMessage
	Logs          []LogLine
	LogsTruncated bool
}

// SealCall encrypts a call of one function with its arguments, a JSON array, under a fresh invocation id. The call runs at
// most once, even if it is sent twice.
//
// The call is for Target.Code only. It accepts the project's data in any state, because only a Client detects a rollback.
func SealCall(t Target, session Session, function string, args []byte) (sealed []byte, reply *CallOpener, err error) {
	m := wire.CallMessage{Session: session, Invocation: wire.NewInvocation(), Args: args}
	return sealCall(t, function, m, wire.OldestRuntime, nil)
}

// sealCall encrypts a call for a runtime with the given protocol revision. If a mail.Line is given, the call reuses its key
// agreement.
func sealCall(t Target, function string, m wire.CallMessage, runtimeRevision uint64, line *mail.Line) (sealed []byte, reply *CallOpener, err error) {
	if err := wire.CheckFunction(function); err != nil {
		return nil, nil, err
	}
	if limit := min(cmp.Or(t.Arguments, MaxArgs), MostArgs); int64(len(m.Args)) > limit {
		return nil, nil, fmt.Errorf("%w: arguments can have at most %d bytes, not %d; raise limits.arguments in the project's settings",
			ErrTooLarge, limit, len(m.Args))
	}
	if len(t.Key) != 0 && len(t.Key) != CallerKeySize {
		return nil, nil, fmt.Errorf("%w: a caller key must have %d bytes, not %d", ErrFormat, CallerKeySize, len(t.Key))
	}

	m = t.withRequirements(m)
	body, err := wire.EncodeRequest(m, runtimeRevision)
	if err != nil {
		return nil, nil, fmt.Errorf("functions: encoding the call: %w", err)
	}

	var opener *mail.ReplyOpener
	info := wire.CallInfo(t.Runtime, t.Project, function, t.Code)
	if line != nil {
		sealed, opener, err = line.SealRequest(info, nil, body)
	} else {
		to, keyErr := mail.ParseRecipient(t.RuntimeKey)
		if keyErr != nil {
			return nil, nil, fmt.Errorf("functions: the runtime's key: %w", keyErr)
		}
		sealed, opener, err = mail.SealRequest(to, info, nil, body)
	}
	if err != nil {
		return nil, nil, err
	}
	return sealed, &CallOpener{opener}, nil
}

// CallOpener decrypts the reply to one call from SealCall.
type CallOpener struct{ reply *mail.ReplyOpener }

// OpenReply returns the function's result, or the enclave's refusal as a CallError. ErrReply means that the answer did not come from the
// enclave.
func (o *CallOpener) OpenReply(sealed []byte) (Result, error) {
	m, err := wire.OpenReply(o.reply, sealed)
	if err != nil {
		return Result{}, err
	}
	return resultOf(m, wire.KindCall)
}

func resultOf(m *wire.ReplyMessage, kind wire.RequestKind) (Result, error) {
	if err := wire.RefusalOf(m, kind); err != nil {
		return Result{}, err
	}
	return Result{Value: m.Value, Logs: wire.UnpackLogs(m.Logs), LogsTruncated: m.Truncated}, nil
}

// SealDeployment encrypts a signed deployment and its code to a runtime.
func SealDeployment(runtimeKey []byte, d Deployment, code []byte) (sealed []byte, reply *DeployOpener, err error) {
	return sealDeployment(runtimeKey, wire.DeployMessage{Deployment: d, Code: code}, wire.OldestRuntime)
}

func sealDeployment(runtimeKey []byte, m wire.DeployMessage, runtimeRevision uint64) (sealed []byte, reply *DeployOpener, err error) {
	d := &m.Deployment
	id, err := d.ProjectID()
	if err != nil {
		return nil, nil, err
	}
	to, err := mail.ParseRecipient(runtimeKey)
	if err != nil {
		return nil, nil, fmt.Errorf("functions: the runtime's key: %w", err)
	}
	m.Reader = wire.Speaks
	body, err := wire.EncodeRequest(m, runtimeRevision)
	if err != nil {
		return nil, nil, fmt.Errorf("functions: encoding the deployment: %w", err)
	}
	if len(body) > wire.MaxMessage {
		return nil, nil, fmt.Errorf("%w: the deployment has %d bytes", ErrTooLarge, len(body))
	}
	sealed, opener, err := mail.SealRequest(to, wire.DeployInfo(d.Runtime, id), nil, body)
	if err != nil {
		return nil, nil, err
	}
	return sealed, &DeployOpener{opener}, nil
}

// DeployOpener decrypts the reply to one deployment from SealDeployment.
type DeployOpener struct{ reply *mail.ReplyOpener }

// OpenReply returns the project's current sequence number, and the enclave's refusal as a CallError if there is one. With
// ErrStaleSequence, the next deployment must exceed that number.
func (o *DeployOpener) OpenReply(sealed []byte) (sequence uint64, err error) {
	d, err := o.Open(sealed)
	return d.Sequence, err
}

// Deployed is the runtime's answer to a deployment.
type Deployed struct {
	// Sequence is the project's current sequence number. With ErrStaleSequence, the next deployment must exceed it.
	Sequence uint64
	// Origins are all code versions whose data the code has ever inherited. Callers with a Promise must list them in Target.Codes.
	Origins []CodeHash
}

// Open returns the runtime's answer, or its refusal as a CallError.
func (o *DeployOpener) Open(sealed []byte) (Deployed, error) {
	m, err := wire.OpenReply(o.reply, sealed)
	if err != nil {
		return Deployed{}, err
	}
	return deployedOf(m)
}

func deployedOf(m *wire.ReplyMessage) (Deployed, error) {
	return Deployed{m.Sequence, m.Origins}, wire.RefusalOf(m, wire.KindDeployment)
}
