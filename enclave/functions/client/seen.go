package client

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/statefile"
)

// savedStates is the saved form of a Client's marks. It follows the rules of package statefile.
type savedStates struct {
	Project string   `json:"project_id"`
	Runtime string   `json:"runtime_key"` // Base64
	States  []string `json:"states"`      // Base64
	// Constraint stays when the key is rotated. Releases up to 7247d04 do not write it.
	Constraint string `json:"runtime,omitempty"`
	// KeyVersion is the version of the keys when the newest state was seen, after a rotation.
	KeyVersion uint64 `json:"key_version,omitempty"`
}

const savedVersion = 1

// maxSaved bounds a document from ExportState, in bytes.
const maxSaved = 16 << 10

// ExportState returns the newest states of the project's data that the Client knows, as a small JSON document to save. Another
// Client takes it with ImportState, and then notices too when the host of the machine has put back older data. It holds no
// secrets. Calls that use no kv see no state.
func (c *Client) ExportState() ([]byte, error) {
	known := c.known()
	known.mu.Lock()
	defer known.mu.Unlock()
	doc := savedStates{Project: c.Target.Project.String(), Runtime: base64.StdEncoding.EncodeToString(c.knownKey().public), States: []string{}, Constraint: c.Target.Runtime}
	if known.marked > 1 {
		doc.KeyVersion = known.marked
	}
	for _, s := range known.seen.marks() {
		doc.States = append(doc.States, base64.StdEncoding.EncodeToString(s))
	}
	return json.Marshal(doc)
}

// ImportState adds the states in a document from ExportState. It ignores states of another runtime, because that runtime has its own
// stores. A rotation of keys does not change the runtime. A document about another project is refused.
func (c *Client) ImportState(saved []byte) error {
	if len(saved) > maxSaved {
		return fmt.Errorf("%w: saved states can have at most %d bytes", ErrTooLarge, maxSaved)
	}
	var doc savedStates
	if err := statefile.Read(saved, savedVersion, &doc); err != nil {
		return fmt.Errorf("%w: the saved states: %w", ErrFormat, err)
	}
	if doc.Project != c.Target.Project.String() {
		return fmt.Errorf("%w: the saved states belong to project %.64q", ErrConfig, doc.Project)
	}
	key, err := wire.ParseBase64("runtime_key", doc.Runtime)
	if err != nil {
		return err
	}
	var states []string
	for _, text := range doc.States {
		mark, err := wire.ParseBase64("states", text)
		if err != nil {
			return err
		}
		if len(mark) == 0 || len(mark) > wire.MaxMark {
			return fmt.Errorf("%w: a state must have 1 to %d bytes", ErrFormat, wire.MaxMark)
		}
		states = append(states, string(mark))
	}
	known := c.known()
	known.mu.Lock()
	defer known.mu.Unlock()
	// An old document does not say whether its key is an earlier version of this one. In doubt the marks stay: the runtime refuses foreign ones aloud.
	newest := c.knownKey()
	rotated := rotates(c.Target.Runtime) && (doc.Constraint == c.Target.Runtime || (doc.Constraint == "" && newest.version > 1))
	if !rotated && !bytes.Equal(key, newest.public) {
		return nil
	}
	for _, s := range states {
		known.seen.add(s)
	}
	known.marked = max(known.marked, doc.KeyVersion)
	return nil
}

// noteKeyVersion remembers under which version of the keys a mark has come. A runtime cannot open the mark after a recovery has lost that version, and
// takes that for a rollback. The caller must not accept older data then, so it gets another refusal.
func (c *Client) noteKeyVersion(answer *wire.ReplyMessage) *wire.ReplyMessage {
	known := c.known()
	known.mu.Lock()
	defer known.mu.Unlock()
	switch version := c.knownKey().version; {
	case answer.Code == CodeOlderState && version > 0 && version < known.marked:
		return wire.ReplyOf(wire.LostRotation())
	case len(answer.State) > 0:
		known.marked = version
	}
	return answer
}

// AcceptOlderStateUnsafe makes the Client forget all states. The next call accepts the project's data, however old it is. Newer writes
// are lost, and functions may count, pay or allow something a second time. Use it only after a backup was restored on purpose.
func (c *Client) AcceptOlderStateUnsafe() {
	c.known().seen.clear()
}

// provenRevision returns the revision to seal a call for. A host could make its runtime look like the first release, which names no
// states. So the client asks the runtime itself, with a call for a session that does not exist. The first release cannot read that
// call. Every later release refuses it for another reason.
func (c *Client) provenRevision(ctx context.Context, runtime runtimeSays, function string) (uint64, error) {
	known := c.known()
	known.mu.Lock()
	least := known.least
	known.mu.Unlock()
	if runtime.revision > 1 || runtime.first || least > 1 {
		return max(runtime.revision, least), nil
	}
	to := c.Target
	to.Promise, to.Key = "", nil
	var m *wire.ReplyMessage
	err := c.withKey(ctx, func(key []byte) error { // not exchange, because this request can have no effect
		to.RuntimeKey = key
		doc, opener, err := callDocument(to, function, wire.CallMessage{Invocation: wire.NewInvocation(), Args: []byte("[]")}, 2, nil)
		if err != nil {
			return err
		}
		reply, err := c.post(ctx, to.callPath(function), doc)
		if err == nil {
			m, err = wire.OpenReply(opener, reply)
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	known.mu.Lock()
	defer known.mu.Unlock()
	switch m.Code {
	case CodeBadArguments:
		if known.runtime != nil {
			known.runtime.first = true
		}
		return 1, nil
	case CodeProjectNotFound: // either may say so
		return 1, nil
	}
	known.least = 2
	return 2, nil
}
