package functions

import (
	"crypto"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Package client has the types of callers and owners, and documents them. Programs that were written before it use the ones here. These are
// types of their own, because the released API defines them in this package. Each converts to its twin in package client.
type (
	// ProjectID is [client.ProjectID].
	ProjectID client.ProjectID
	// CodeHash is [client.CodeHash].
	CodeHash client.CodeHash
	// Session is [client.Session].
	Session client.Session
	// Invocation is [client.Invocation].
	Invocation client.Invocation
	// Code is [client.Code].
	Code client.Code
	// Limits is [client.Limits].
	Limits client.Limits
	// Schedule is [client.Schedule].
	Schedule client.Schedule
	// Caller is [client.Caller].
	Caller client.Caller
	// Deleted is [client.Deleted].
	Deleted client.Deleted
	// ProjectInfo is [client.ProjectInfo].
	ProjectInfo client.ProjectInfo
	// Options is [client.Options].
	Options client.Options
)

func (id ProjectID) String() string { return client.ProjectID(id).String() }
func (h CodeHash) String() string   { return client.CodeHash(h).String() }
func (i Invocation) String() string { return client.Invocation(i).String() }
func (s *Schedule) String() string  { return (*client.Schedule)(s).String() }

// DefaultLimits apply to projects that ask for no others. A host's operator decides their Snapshot.
var DefaultLimits = Limits(*wire.DefaultLimits)

// A program may change DefaultLimits, so package wire must read this variable and no copy.
func init() { wire.DefaultLimits = (*wire.Limits)(&DefaultLimits) }

// Engine returns what an engine has to allow for a Host with these Config.Largest.
func (l Limits) Engine() engine.Limits {
	l = Limits(wire.WithDefaults(wire.Limits(l)))
	most := engine.Limits{
		Memory: int(l.Memory), Deadline: l.Time, Code: int(l.Bundle), Request: int(l.Arguments), Response: int(l.Result), Snapshot: int(min(l.Snapshot, l.Memory)),
	}
	if l.Time > 30*time.Second { // more than an engine gives a bundle by itself
		most.LoadDeadline = l.Time
	}
	return most
}

// convertAll keeps nil.
func convertAll[From, To any](list []From, convert func(From) To) (out []To) {
	if list != nil {
		out = make([]To, len(list))
	}
	for i, v := range list {
		out[i] = convert(v)
	}
	return out
}

func hashes[To, From ~[32]byte](list []From) []To {
	return convertAll(list, func(h From) To { return To(h) })
}

func logLines(list []client.LogLine) []engine.LogLine {
	return convertAll(list, func(l client.LogLine) engine.LogLine { return engine.LogLine(l) })
}

// ProjectIDOf is [client.ProjectIDOf].
func ProjectIDOf(owner ed25519.PublicKey, name string) (ProjectID, error) {
	id, err := client.ProjectIDOf(owner, name)
	return ProjectID(id), err
}

// HashCode is [client.HashCode].
func HashCode(code []byte) CodeHash { return CodeHash(client.HashCode(code)) }

// HashCallerKey is [client.HashCallerKey].
func HashCallerKey(key []byte) [32]byte { return client.HashCallerKey(key) }

// ParseProjectID is [client.ParseProjectID].
func ParseProjectID(text string) (ProjectID, error) {
	id, err := client.ParseProjectID(text)
	return ProjectID(id), err
}

// ParseCodeHash is [client.ParseCodeHash].
func ParseCodeHash(text string) (CodeHash, error) {
	h, err := client.ParseCodeHash(text)
	return CodeHash(h), err
}

// ParseInvocation is [client.ParseInvocation].
func ParseInvocation(text string) (Invocation, error) {
	i, err := client.ParseInvocation(text)
	return Invocation(i), err
}

// Settings is [client.Settings].
type Settings struct {
	Data                string
	Continues, Discards []CodeHash
	Fetch               []string
	Limits              Limits
	Logs                string
	Schedules           []Schedule
	Callers             []Caller
}

func (s Settings) twin() client.Settings {
	return client.Settings{
		Data: s.Data, Continues: hashes[client.CodeHash](s.Continues), Discards: hashes[client.CodeHash](s.Discards), Fetch: s.Fetch, Limits: client.Limits(s.Limits), Logs: s.Logs,
		Schedules: convertAll(s.Schedules, func(s Schedule) client.Schedule { return client.Schedule(s) }),
		Callers:   convertAll(s.Callers, func(c Caller) client.Caller { return client.Caller(c) }),
	}
}

// Encode returns the bytes that are signed.
func (s Settings) Encode() ([]byte, error) { return s.twin().Encode() }

// ParseSettings is [client.ParseSettings].
func ParseSettings(raw []byte) (Settings, error) {
	s, err := client.ParseSettings(raw)
	return settingsOf(s), err
}

func settingsOf(s client.Settings) Settings {
	return Settings{
		s.Data, hashes[CodeHash](s.Continues), hashes[CodeHash](s.Discards), s.Fetch, Limits(s.Limits), s.Logs,
		convertAll(s.Schedules, func(s client.Schedule) Schedule { return Schedule(s) }),
		convertAll(s.Callers, func(c client.Caller) Caller { return Caller(c) }),
	}
}

// Deployment is [client.Deployment].
type Deployment struct {
	Project   string            `cbor:"1,keyasint"`
	Owner     ed25519.PublicKey `cbor:"2,keyasint"`
	Runtime   string            `cbor:"3,keyasint"`
	CodeHash  CodeHash          `cbor:"4,keyasint"`
	Sequence  uint64            `cbor:"5,keyasint"`
	Signature []byte            `cbor:"6,keyasint"`
	Settings  []byte            `cbor:"7,keyasint,omitempty" since:"3,signed"`
}

func (d *Deployment) twin() client.Deployment {
	return client.Deployment{
		Project: d.Project, Owner: d.Owner, Runtime: d.Runtime, CodeHash: client.CodeHash(d.CodeHash), Sequence: d.Sequence, Signature: d.Signature, Settings: d.Settings,
	}
}

// ProjectID returns the project that the statement is about.
func (d *Deployment) ProjectID() (ProjectID, error) { return ProjectIDOf(d.Owner, d.Project) }

// SignDeployment is [client.SignDeployment].
func SignDeployment(owner crypto.Signer, project, runtime string, code []byte, sequence uint64) (Deployment, error) {
	return SignDeploymentWith(owner, project, runtime, code, sequence, Settings{})
}

// SignDeploymentWith is [client.SignDeploymentWith].
func SignDeploymentWith(owner crypto.Signer, project, runtime string, code []byte, sequence uint64, settings Settings) (Deployment, error) {
	d, err := client.SignDeploymentWith(owner, project, runtime, code, sequence, settings.twin())
	return deploymentOf(d), err
}

func deploymentOf(d client.Deployment) Deployment {
	return Deployment{d.Project, d.Owner, d.Runtime, CodeHash(d.CodeHash), d.Sequence, d.Signature, d.Settings}
}

// Target is [client.Target].
type Target struct {
	RuntimeKey            []byte
	KeyVersion            uint64
	Runtime               string
	Project               ProjectID
	Code                  CodeHash
	Arguments             int64
	Codes                 []CodeHash
	Promise               string
	Key                   []byte
	TellOwner, Registered bool
}

func (t *Target) twin() client.Target {
	return client.Target{
		RuntimeKey: t.RuntimeKey, KeyVersion: t.KeyVersion, Runtime: t.Runtime, Project: client.ProjectID(t.Project), Code: client.CodeHash(t.Code),
		Arguments: t.Arguments, Codes: hashes[client.CodeHash](t.Codes), Promise: t.Promise, Key: t.Key, TellOwner: t.TellOwner, Registered: t.Registered,
	}
}

func targetOf(t client.Target) Target {
	return Target{t.RuntimeKey, t.KeyVersion, t.Runtime, ProjectID(t.Project), CodeHash(t.Code), t.Arguments, hashes[CodeHash](t.Codes), t.Promise, t.Key, t.TellOwner, t.Registered}
}

// ParseTarget is [client.ParseTarget].
func ParseTarget(deployment []byte) (Target, error) {
	t, err := client.ParseTarget(deployment)
	return targetOf(t), err
}

// Result is [client.Result].
type Result struct {
	Value         json.RawMessage
	Logs          []engine.LogLine
	LogsTruncated bool
}

func resultOf(r client.Result, err error) (Result, error) {
	return Result{r.Value, logLines(r.Logs), r.LogsTruncated}, errorOf(err)
}

// Deployed is [client.Deployed].
type Deployed struct {
	Sequence uint64
	Origins  []CodeHash
}

func deployedOf(d client.Deployed, err error) (Deployed, error) {
	return Deployed{d.Sequence, hashes[CodeHash](d.Origins)}, errorOf(err)
}

// Projects is [client.Projects].
type Projects struct {
	Projects []ProjectInfo `json:"projects"`
	Unread   int           `json:"unread,omitempty"`
}

func projectsOf(p client.Projects) Projects {
	return Projects{convertAll(p.Projects, func(p client.ProjectInfo) ProjectInfo { return ProjectInfo(p) }), p.Unread}
}

// LogEntry is [client.LogEntry].
type LogEntry struct {
	Number       uint64           `json:"number"`
	Time         time.Time        `json:"time"`
	Function     string           `json:"function"`
	CodeHash     string           `json:"code_hash"`
	Caller       string           `json:"caller,omitempty"`
	Schedule     string           `json:"schedule,omitempty"`
	Milliseconds int64            `json:"milliseconds"`
	Code         Code             `json:"code,omitempty"`
	Name         string           `json:"name,omitempty"`
	Message      string           `json:"message,omitempty"`
	Stack        string           `json:"stack,omitempty"`
	Logs         []engine.LogLine `json:"logs,omitempty"`
	Truncated    bool             `json:"logs_truncated,omitempty"`
}

func logEntryOf(e client.LogEntry) LogEntry {
	return LogEntry{e.Number, e.Time, e.Function, e.CodeHash, e.Caller, e.Schedule, e.Milliseconds, Code(e.Code), e.Name, e.Message, e.Stack, logLines(e.Logs), e.Truncated}
}

// CallError is [client.CallError].
type CallError struct {
	Code                 Code
	Message, Name, Stack string
	Logs                 []engine.LogLine
	LogsTruncated        bool
	InForce              CodeHash
	Fetched              bool

	from client.CallError // knows to which kind of request it belongs
}

func callErrorOf(e *client.CallError) *CallError {
	return &CallError{Code(e.Code), e.Message, e.Name, e.Stack, logLines(e.Logs), e.LogsTruncated, CodeHash(e.InForce), e.Fetched, *e}
}

func (e *CallError) twin() *client.CallError {
	t := e.from
	t.Code, t.Message, t.Name, t.Stack, t.Fetched = client.Code(e.Code), e.Message, e.Name, e.Stack, e.Fetched
	t.LogsTruncated, t.InForce = e.LogsTruncated, client.CodeHash(e.InForce)
	t.Logs = convertAll(e.Logs, func(l engine.LogLine) client.LogLine { return client.LogLine(l) })
	return &t
}

func (e *CallError) Error() string { return e.twin().Error() }

// Unwrap gives the sentinel of the code, if it has one.
func (e *CallError) Unwrap() error { return e.twin().Unwrap() }

// Is matches ErrRefused or ErrUnknown.
func (e *CallError) Is(target error) bool { return e.twin().Is(target) }

// As gives a [client.CallError].
func (e *CallError) As(target any) bool { return errors.As(e.twin(), target) }

// Problem is [client.Problem].
type Problem struct {
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail,omitempty"`
	Code   Code   `json:"code"`
}

func problemOf(p *client.Problem) *Problem {
	return &Problem{p.Type, p.Title, p.Status, p.Detail, Code(p.Code)}
}

func (p *Problem) twin() *client.Problem {
	return &client.Problem{Type: p.Type, Title: p.Title, Status: p.Status, Detail: p.Detail, Code: client.Code(p.Code)}
}

func (p *Problem) Error() string { return p.twin().Error() }

// Is matches ErrBusy if the host says that it is busy or unavailable.
func (p *Problem) Is(target error) bool { return p.twin().Is(target) }

// As gives a [client.Problem].
func (p *Problem) As(target any) bool { return errors.As(p.twin(), target) }

// errorOf lets errors.As find a *CallError or a *Problem in an error of package client.
func errorOf(err error) error {
	switch e := err.(type) {
	case nil:
		return nil
	case *client.CallError:
		return callErrorOf(e)
	case *client.Problem:
		return problemOf(e)
	}
	return clientError{err}
}

type clientError struct{ error }

func (e clientError) Unwrap() error { return e.error }

func (e clientError) As(target any) bool {
	if refused, ok := errors.AsType[*client.CallError](e.error); ok {
		if to, wanted := target.(**CallError); wanted {
			*to = callErrorOf(refused)
			return true
		}
	}
	if p, ok := errors.AsType[*client.Problem](e.error); ok {
		if to, wanted := target.(**Problem); wanted {
			*to = problemOf(p)
			return true
		}
	}
	return false
}
