package gate

import (
	"fmt"
	"slices"
	"strings"
)

// The codes of warnings. Scripts depend on them, so they never change. docs/reference/policies.md lists them all.
const (
	WarnBringsBack        = "brings_back"
	WarnWeakens           = "weakens"
	WarnStillAllowed      = "still_allowed"
	WarnMisleadingName    = "misleading_name"
	WarnDiscardsRemoval   = "discards_removal"
	WarnRemovalWaiting    = "removal_waiting"
	WarnRemovalUnfinished = "removal_unfinished"
	WarnProposalWaiting   = "proposal_waiting"
	WarnProposalWithdrawn = "proposal_withdrawn"
	WarnEarlierDocument   = "earlier_document"
	WarnUnconfirmed       = "unconfirmed"
	WarnJournalAhead      = "journal_ahead"
	WarnJournalIncomplete = "journal_incomplete"
	WarnHistoryIncomplete = "history_incomplete"
	WarnLosesIncomplete   = "loses_incomplete"
	WarnFirmwareMissing   = "firmware_missing"
	WarnNoSpareKey        = "no_spare_key"
	WarnNotIncluded       = "not_included"
	WarnRepairUnfinished  = "repair_unfinished"
	WarnKeysChange        = "keys_change"
	WarnCommandOnly       = "command_only"
	WarnSecretValue       = "secret_value"
	WarnNotice            = "notice"
)

// Warning is something that a signer should know, and that does not stop the signature.
type Warning struct{ Code, Text string }

func (w Warning) String() string { return w.Code + ": " + w.Text }

// MarshalText gives the same text as String, because the released JSON field "warnings" is a list of strings.
func (w Warning) MarshalText() ([]byte, error) { return []byte(w.String()), nil }

// UnmarshalText is the inverse of MarshalText.
func (w *Warning) UnmarshalText(text []byte) error {
	w.Code, w.Text, _ = strings.Cut(string(text), ": ")
	return nil
}

// Warnings is a list without duplicates.
type Warnings []Warning

// Add appends the warnings that the list lacks.
func (list *Warnings) Add(warnings ...Warning) {
	for _, w := range warnings {
		if !slices.Contains(*list, w) {
			*list = append(slices.Clip(*list), w)
		}
	}
}

// Addf adds one warning.
func (list *Warnings) Addf(code, format string, args ...any) {
	list.Add(Warning{Code: code, Text: fmt.Sprintf(format, args...)})
}

// Only returns the warnings with the given codes.
func (list Warnings) Only(codes ...string) Warnings {
	return slices.DeleteFunc(slices.Clone(list), func(w Warning) bool { return !slices.Contains(codes, w.Code) })
}

// Lines returns the warnings as lines of a statement's description.
func (list Warnings) Lines() (lines []string) {
	for _, w := range list {
		lines = append(lines, "WARNING: "+w.Text)
	}
	return lines
}

// TextsBeyond returns the texts that a description does not already contain, so that people read each only once.
func (list Warnings) TextsBeyond(description []string) (texts []string) {
	for _, w := range list {
		if !slices.ContainsFunc(description, func(line string) bool { return strings.HasSuffix(line, w.Text) }) {
			texts = append(texts, w.Text)
		}
	}
	return texts
}
