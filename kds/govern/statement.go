package govern

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
)

// Label begins every statement.
const Label = "claviger/policy/v1"

// Limits of a statement.
const (
	MaxStatement = 16 << 10            // bytes of its text
	MaxOpen      = 90 * 24 * time.Hour // time in which it may be signed and carried out
	maxDepth     = 8                   // nesting depth of its JSON
)

// Kind is the type of a statement. The kinds below use two terms. A counter is the version number of a policy's keys,
// which each rotation raises. A holder is a store, disk or program that needs a particular version of a key.
type Kind string

// The kinds of statements.
const (
	Create     Kind = "create"      // makes a policy from its first document; signed by one member of the team
	Change     Kind = "change"      // replaces the document
	RotateKeys Kind = "rotate-keys" // gives the keys a new counter; the keys of earlier counters stay available
	RetireKeys Kind = "retire-keys" // permanently withholds the keys of a counter and of all earlier counters
	Reject     Kind = "reject"      // rejects a statement that waits for approvals; signed by one approver

	DisableKeys    Kind = "disable-keys"    // withholds the keys of a counter and of all earlier counters, until EnableKeys
	EnableKeys     Kind = "enable-keys"     // makes all disabled keys available again
	MoveHolders    Kind = "move-holders"    // records that the holders' data now uses another key version
	SettleHandover Kind = "settle-handover" // accepts or rejects the keys that a build has offered

	// ConfirmRegisters has two uses. After a recovery that lost entries, it confirms the current content of one or all
	// of the policy's rollback registers. Or it makes a register accept an earlier state of its store as the newest. It
	// does not change the policy, so the next statement does not name it in After.
	ConfirmRegisters Kind = "confirm-registers"
	Read             Kind = "read" // lets its one signer read a policy's usage, or a team's policies; never carried out

	// Reopen lets a policy release keys again, which a recovery has closed. Only feature level 20 accepts it; later levels have
	// RepairList. Like ConfirmRegisters, it does not change the policy.
	Reopen Kind = "reopen"

	// ReadAudit lets whoever holds it read the audit trail of one policy, and nothing else. One approver signs it, for at most
	// MaxOpen. It is never carried out.
	ReadAudit Kind = "read-audit"
)

// JoinsHistory reports whether an applied statement of this kind becomes the policy's last statement, which the next one must
// name. It then also ends all open proposals.
func (k Kind) JoinsHistory() bool {
	return !slices.Contains([]Kind{Reject, ConfirmRegisters, Reopen, Read, ReadAudit}, k)
}

// ErrStatement means that a text is not a valid statement in this version of the format.
var ErrStatement = errors.New("policy statement refused")

// Statement is one step in the life of a policy. Its text is canonical JSON, which people read before they sign it. Each statement
// except the first names its predecessor and the cluster's epoch. So a recovery, which begins a new epoch, cancels all open
// statements. The first statement may name the epoch too, to prove that it was not signed in an earlier epoch.
type Statement struct {
	Claviger string    `json:"claviger"` // Label
	Kind     Kind      `json:"kind"`
	Cluster  api.ID    `json:"cluster"`
	Epoch    uint64    `json:"epoch,omitempty"`
	Policy   api.ID    `json:"policy,omitzero"`    // the policy's id, which is the hash of its first statement
	Name     string    `json:"name,omitempty"`     // the policy's name, if there is no document; the team's name or AllTeams, for a Read without a policy
	After    api.ID    `json:"after,omitzero"`     // hash of the last statement that was carried out
	Expires  string    `json:"expires,omitempty"`  // the last valid day in UTC, such as 2027-01-15
	Counter  uint64    `json:"counter,omitempty"`  // RotateKeys: the new counter; RetireKeys and DisableKeys: the highest affected counter
	Proposal api.ID    `json:"proposal,omitzero"`  // Reject: the hash of the rejected statement
	Register string    `json:"register,omitempty"` // ConfirmRegisters: the name of one register; empty: all registers
	Accept   api.ID    `json:"accept,omitzero"`    // ConfirmRegisters: the digest that the register is set to; without Register, see AcceptsMany
	Version  uint64    `json:"version,omitempty"`  // with Accept: the register's current version, which is replaced
	Document *Document `json:"document,omitempty"` // of Create and Change

	// Gone lists holders that no longer exist, in a RetireKeys of release 0.14.0 or earlier. Each holder is written as KIND:NAME, with
	// spaces between holders.
	Gone string `json:"gone,omitempty"`
	// LoseDataUnsafe accepts that a RetireKeys destroys all data that needs the keys. From feature level 21 on, it is required.
	LoseDataUnsafe bool `json:"lose_data_unsafe,omitempty"`

	// Holders lists the holders that MoveHolders moves to the key version Generation.Counter, in the same format as Gone.
	Holders string `json:"holders,omitempty"`
	// Generation is a root generation. In MoveHolders it defaults to the first generation. In RotateKeys it selects the
	// root for the new counter, and by default the cluster chooses the root.
	Generation uint64    `json:"generation,omitempty"`
	Handover   *Handover `json:"handover,omitempty"` // of SettleHandover

	// Repeats is set in a MoveHolders that repeats a statement which a recovery has lost. It is the epoch of the lost
	// statement. A repetition may be outdated. So the cluster skips the holders that were moved in a later epoch, and workloads
	// do not update their key records to match the repetition. The field needs feature level 17.
	Repeats uint64 `json:"repeats,omitempty"`
}

// dateOnly is the format of Expires.
const dateOnly = time.DateOnly

// isCanonicalDay reports whether text is a valid date that is written exactly in the format of Expires.
func isCanonicalDay(text string) bool {
	day, err := time.Parse(dateOnly, text)
	return err == nil && day.Format(dateOnly) == text
}

// Marshal returns the text to sign.
func (s *Statement) Marshal() ([]byte, error) {
	if err := s.check(); err != nil {
		return nil, err
	}
	return marshalIndented(s, MaxStatement)
}

// marshalIndented writes the canonical form of every text that people sign.
func marshalIndented(s any, limit int) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	e.SetIndent("", "  ")
	if err := e.Encode(s); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	if b.Len() > limit {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", ErrStatement, b.Len(), limit)
	}
	return b.Bytes(), nil
}

// Parse accepts only a text that Marshal wrote. It checks no signature. Use Document.Check to learn whether the document is valid.
func Parse(text []byte) (*Statement, error) {
	if len(text) > MaxStatement {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", ErrStatement, len(text), MaxStatement)
	}
	s, canonical, err := decodeStatement(text)
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(text, canonical) {
		return nil, fmt.Errorf("%w: it is not in canonical form; sign the file as 'claviger policy' wrote it", ErrStatement)
	}
	return s, nil
}

// parseOpen is like Parse, but checks only what every statement has in common, and ignores unknown fields.
func parseOpen(text []byte) (*Statement, error) {
	if len(text) > MaxStatement {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", ErrStatement, len(text), MaxStatement)
	}
	var s Statement
	if err := strictjson.DecodeOpen(text, maxDepth, &s); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	if err := s.checkCommonFields(); err != nil {
		return nil, err
	}
	return &s, nil
}

// ReadStatement reads the file of a statement, which an editor or a mail program may have reformatted. It also returns the
// canonical text, because signatures are over that.
func ReadStatement(raw []byte) (*Statement, []byte, error) {
	text, err := textfile.Text(raw)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	return decodeStatement(text)
}

// decodeStatement returns a statement, and the text that Marshal writes for it.
func decodeStatement(text []byte) (*Statement, []byte, error) {
	var s Statement
	if err := strictjson.Decode(text, maxDepth, &s); err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	canonical, err := s.Marshal()
	if err != nil {
		return nil, nil, err
	}
	return &s, canonical, nil
}

// statementError returns an ErrStatement with a reason.
func statementError(reason string) error { return fmt.Errorf("%w: %s", ErrStatement, reason) }

func (s *Statement) checkCommonFields() error {
	if s.Claviger != Label || s.Cluster.IsZero() {
		return statementError("it names no cluster, or is of another version of claviger")
	}
	if s.Document != nil {
		if err := s.Document.checkFixedRules(); err != nil {
			return fmt.Errorf("%w: %w", ErrStatement, err)
		}
	}
	return nil
}

// check returns the first fault in the form of a statement. It does not need the state of the policy.
func (s *Statement) check() error {
	if err := s.checkCommonFields(); err != nil {
		return err
	}
	if s.Register != "" && (s.Kind != ConfirmRegisters || !api.ValidName(s.Register)) {
		return statementError("its register name is invalid, or not allowed in this kind of statement")
	}
	if !api.ValidAcceptance(s.Register, s.Accept, s.Version) || (!s.Accept.IsZero() && s.Kind != ConfirmRegisters) {
		return statementError("accept either one register's state, with the version that it replaces, or a list of states")
	}
	if err := s.checkHolders(); err != nil {
		return statementError(err.Error())
	}
	if s.Kind == Read || s.Kind == ReadAudit {
		return s.checkRead()
	}
	if err := s.checkFieldsMatchKind(); err != nil {
		return err
	}

	if s.Kind == Create {
		if !s.Policy.IsZero() || !s.After.IsZero() || s.Expires != "" {
			return statementError("a first statement cannot have a predecessor or an expiry date")
		}
		return nil
	}
	if s.After.IsZero() {
		return statementError("it does not name the previous statement")
	}
	return s.checkPolicyAndTime()
}

// checkRead checks a statement of the kind Read or ReadAudit. It names a policy, but a Read may name a team instead.
func (s *Statement) checkRead() error {
	if s.Document != nil || s.Counter != 0 || !s.Proposal.IsZero() || !s.After.IsZero() {
		return statementError("a read statement cannot contain changes")
	}
	namesTeam := s.Kind == Read && s.Policy.IsZero() && (api.ValidSlot(s.Name) || s.Name == AllTeams)
	if namesTeam {
		return s.checkTime()
	}
	return s.checkPolicyAndTime()
}

// checkFieldsMatchKind checks that Document, Name, Counter and Proposal are set exactly if the kind uses them.
func (s *Statement) checkFieldsMatchKind() error {
	var usesDocument, usesCounter, usesProposal bool
	switch s.Kind {
	case Create, Change:
		usesDocument = true
	case RotateKeys, RetireKeys, DisableKeys, MoveHolders:
		usesCounter = true
	case Reject:
		usesProposal = true
	case ConfirmRegisters, Reopen, EnableKeys, SettleHandover: // these use none of the three
	default:
		return statementError(fmt.Sprintf("unknown kind %.40q", s.Kind))
	}
	usesName := !usesDocument // a document contains the policy's name

	hasDocument := s.Document != nil
	hasName := s.Name != ""
	if hasDocument != usesDocument || hasName != usesName {
		return statementError("it needs a document, or else the name of the policy")
	}
	hasCounter := s.Counter > 0
	hasProposal := !s.Proposal.IsZero()
	if hasCounter != usesCounter || hasProposal != usesProposal {
		return statementError("its fields do not match its kind")
	}
	return nil
}

func (s *Statement) checkPolicyAndTime() error {
	if s.Policy.IsZero() || (s.Name == "" && s.Document == nil) {
		return statementError("it names no policy")
	}
	return s.checkTime()
}

func (s *Statement) checkTime() error {
	if s.Epoch == 0 {
		return statementError("it names no epoch")
	}
	if !isCanonicalDay(s.Expires) {
		return statementError(fmt.Sprintf("it expires at %.40q; write a day, as in 2027-01-15", s.Expires))
	}
	return nil
}

// Hash identifies a statement. The hash of a policy's first statement is the policy's id.
func Hash(text []byte) api.ID { return sha256.Sum256(text) }

// Subject is the name of the policy that a statement is about.
func (s *Statement) Subject() string {
	if s.Document != nil {
		return s.Document.Policy
	}
	return s.Name
}

// AcceptsMany reports whether a statement sets many registers at once. A list of the accepted store states is then sent
// with the statement, and Accept is the hash of that list, as api.EncodeStates returns it.
func (s *Statement) AcceptsMany() bool { return s.Register == "" && !s.Accept.IsZero() }

// Expired reports whether a statement's last day has passed. Check TooLong too, before carrying a statement out.
func (s *Statement) Expired(now time.Time) bool {
	return s.Expires != "" && now.UTC().Format(dateOnly) > s.Expires // dates in this format sort as text
}

// TooLong reports whether a statement stays open for longer than MaxOpen. Such a statement could be carried out long after its
// signers have forgotten it.
func (s *Statement) TooLong(now time.Time) bool {
	return s.Expires > now.Add(MaxOpen).UTC().Format(dateOnly)
}
