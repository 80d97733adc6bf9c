package govern

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/kds/api"
)

// Event is a statement that was carried out, with its signers.
type Event struct {
	*Statement
	Hash   api.ID
	Number uint64
	By     []Key
}

// ErrTrace means that a policy's statements do not lead to its reported state.
var ErrTrace = errors.New("the policy's statements do not form a valid chain")

// Trace parses the policy's past statements, as far as p contains them. It checks that each statement follows the
// previous one, and that enough of the approvers at that time signed it. At the start of the list and after a gap, the
// approvers are unknown, so Trace counts approvers only after it has seen a document. The document in force is the last
// one among the events; see InForce.
//
// Trace refuses a statement with a field that this build does not know, so its result is complete enough to sign on.
func Trace(p *api.Policy) ([]Event, error) { return trace(p, Parse) }

// TraceOpen is like Trace, but ignores the fields and kinds of statements that a later release has added. It is for workloads, which
// must keep running when the approvers use a new feature. Never build a statement from its documents, because they may lack a
// restriction.
func TraceOpen(p *api.Policy) ([]Event, error) { return trace(p, parseOpen) }

func trace(p *api.Policy, parse func([]byte) (*Statement, error)) ([]Event, error) {
	var events []Event
	var inForce *Document
	for _, s := range p.Steps {
		e, err := readEvent(s, parse)
		if err != nil {
			return nil, err
		}
		if e.policyID() != p.ID || e.Subject() != p.Name {
			return nil, fmt.Errorf("%w: number %d belongs to another policy", ErrTrace, s.Number)
		}
		if n := len(events); n > 0 {
			before := events[n-1]
			isNext := s.Number == before.Number+1 // no statement is missing in between
			if s.Number <= before.Number || (isNext && e.After != before.Hash) {
				return nil, fmt.Errorf("%w: number %d does not follow number %d", ErrTrace, s.Number, before.Number)
			}
			if s.Number > before.Number+1 {
				inForce = nil // the documents in between are missing, so the approvers are unknown
			}
		}
		if inForce != nil {
			if err := inForce.Approvers.checkThreshold(e.By); err != nil {
				return nil, fmt.Errorf("%w: number %d: %w", ErrTrace, s.Number, err)
			}
		}
		if e.Document != nil {
			inForce = e.Document
		}
		events = append(events, e)
	}
	if !endsAtLastStatement(events, p) || InForce(events) == nil {
		return nil, fmt.Errorf("%w: the last statement does not match the policy", ErrTrace)
	}
	return events, nil
}

// policyID returns the id of the policy that the event belongs to.
func (e *Event) policyID() api.ID {
	if e.Kind == Create {
		return e.Hash
	}
	return e.Policy
}

// endsAtLastStatement reports whether the last event is the statement that the cluster reports as the policy's last.
func endsAtLastStatement(events []Event, p *api.Policy) bool {
	if len(events) == 0 {
		return false
	}
	last := events[len(events)-1]
	return last.Hash == p.Last && last.Number == p.Accepted
}

func readEvent(s api.PolicyStep, parse func([]byte) (*Statement, error)) (Event, error) {
	st, err := parse([]byte(s.Statement))
	if err != nil {
		return Event{}, err
	}
	by, err := verifySigners([]byte(s.Statement), s.Signatures)
	return Event{Statement: st, Hash: Hash([]byte(s.Statement)), Number: s.Number, By: by}, err
}

func verifySigners(text []byte, signatures [][]byte) ([]Key, error) {
	var by []Key
	for _, raw := range signatures {
		key, err := Verify(text, raw)
		if err != nil {
			return nil, err
		}
		by = append(by, key)
	}
	return by, nil
}

// checkThreshold returns nil if all keys belong to approvers, and there are enough of them.
func (a *Approvers) checkThreshold(by []Key) error {
	distinct := map[string]bool{}
	for _, k := range by {
		if _, ok := a.Find(k.Wire); !ok {
			return fmt.Errorf("%s was not an approver", k.Fingerprint())
		}
		distinct[string(k.Wire)] = true
	}
	if uint64(len(distinct)) < a.Threshold {
		return fmt.Errorf("%d approvers signed, but %d were required", len(distinct), a.Threshold)
	}
	return nil
}

// InForce returns the document that is in force after events.
func InForce(events []Event) *Document {
	for i := len(events) - 1; i >= 0; i-- {
		if d := events[i].Document; d != nil {
			return d
		}
	}
	return nil
}
