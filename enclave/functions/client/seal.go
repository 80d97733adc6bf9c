package client

import (
	"cmp"
	"encoding/json"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/revision"
)

// Result has a function's return value and its log.
type Result struct {
	Value         json.RawMessage
	Logs          []LogLine
	LogsTruncated bool
}

// SealCall seals a call of one function with its arguments, a JSON array, under a
// fresh invocation id. Sending the sealed call twice runs it at most once. Every
// runtime understands it, or answers that it is too old for a promise. The call is
// for Target.Code, and takes the project's data as it is: only a Client notices older data.
func SealCall(t Target, session Session, function string, args []byte) (sealed []byte, reply *CallOpener, err error) {
	needs, _ := revision.Of(t.demands(wire.CallMessage{}))
	return sealCall(t, function, wire.CallMessage{Session: session, Invocation: wire.NewInvocation(), Args: args}, needs, nil)
}

// sealCall seals a call for a runtime that speaks a revision; on a line, if there is one.
func sealCall(t Target, function string, m wire.CallMessage, runtime uint64, line *mail.Line) (sealed []byte, reply *CallOpener, err error) {
	if err := wire.CheckFunction(function); err != nil {
		return nil, nil, err
	}
	if most := min(cmp.Or(t.Arguments, MaxArgs), MostArgs); int64(len(m.Args)) > most {
		return nil, nil, fmt.Errorf("%w: arguments can have at most %d bytes, not %d; raise limits.arguments in the project's settings", ErrTooLarge, most, len(m.Args))
	}
	if len(t.Key) != 0 && len(t.Key) != CallerKeySize {
		return nil, nil, fmt.Errorf("%w: a caller key must have %d bytes, not %d", ErrFormat, CallerKeySize, len(t.Key))
	}
	m = t.demands(m)
	m.Reader = wire.Speaks
	body, err := wire.EncodeRequest(m, runtime)
	if err != nil {
		return nil, nil, fmt.Errorf("functions: encoding the call: %w", err)
	}
	var opener *mail.ReplyOpener
	info := wire.CallInfo(t.Runtime, t.Project, function, t.Code)
	if line != nil {
		sealed, opener, err = line.SealRequest(info, nil, body)
	} else {
		to, kerr := mail.ParseRecipient(t.RuntimeKey)
		if kerr != nil {
			return nil, nil, fmt.Errorf("functions: the runtime's key: %w", kerr)
		}
		sealed, opener, err = mail.SealRequest(to, info, nil, body)
	}
	if err != nil {
		return nil, nil, err
	}
	return sealed, &CallOpener{opener}, nil
}

// CallOpener opens the reply to one sealed call.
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

// SealDeployment seals a signed deployment with its code to a runtime. Every
// runtime understands it, or answers that it is too old for the settings.
func SealDeployment(runtimeKey []byte, d Deployment, code []byte) (sealed []byte, reply *DeployOpener, err error) {
	needs, _ := revision.Of(d)
	return sealDeployment(runtimeKey, wire.DeployMessage{Deployment: d, Code: code}, needs)
}

func sealDeployment(runtimeKey []byte, m wire.DeployMessage, runtime uint64) (sealed []byte, reply *DeployOpener, err error) {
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
	body, err := wire.EncodeRequest(m, runtime)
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

// DeployOpener opens the reply to one sealed deployment.
type DeployOpener struct{ reply *mail.ReplyOpener }

// OpenReply returns the sequence number in force, which beside ErrStaleSequence is
// the one to exceed, or the enclave's refusal as a CallError.
func (o *DeployOpener) OpenReply(sealed []byte) (sequence uint64, err error) {
	d, err := o.Open(sealed)
	return d.Sequence, err
}

// Deployed is the runtime's answer to a deployment.
type Deployed struct {
	// Sequence is the number in force; beside ErrStaleSequence it is the one to exceed.
	Sequence uint64
	// Origins are all versions whose data the code has ever taken over. Callers with a Promise must list them in Target.Codes.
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
