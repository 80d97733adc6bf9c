package api

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// LevelRecipients is the feature level from which operators sign a hash in place of long age recipients.
const LevelRecipients = 7

const (
	recipientsHashPrefix = "sha256:"
	longRecipient        = 128 // bytes; only post-quantum recipients are longer
)

// Abridged returns the change in the form that operators sign from LevelRecipients on. If that form has only the hash of
// the recipients, it also returns the recipients, which must be sent together with the statement.
//
// A hash replaces long recipients, to keep the statement small. The cluster keeps each change for ever as proof of the
// next operators, and clients read all changes. Older builds mistake the hash for a list of recipients. That does no harm,
// because they use only the operators.
func (c *OperatorsChange) Abridged() (signed *OperatorsChange, attached []string) {
	if !slices.ContainsFunc(c.Recipients, func(r string) bool { return len(r) > longRecipient }) {
		return c, nil
	}
	return &OperatorsChange{Operators: c.Operators, Recipients: abridgeRecipients(c.Recipients)}, c.Recipients
}

// Full reverses Abridged. It returns the change with the recipients that were sent together with its statement, and checks
// them against the signed hash.
func (c *OperatorsChange) Full(attached []string) (*OperatorsChange, error) {
	abridged := len(c.Recipients) > 0 && strings.HasPrefix(c.Recipients[0], recipientsHashPrefix)
	if !abridged && len(attached) == 0 {
		return c, nil
	}
	if !abridged || !slices.Equal(c.Recipients, abridgeRecipients(attached)) {
		return nil, fmt.Errorf("%w: the attached recipients are not those that the operators signed", ErrAdmin)
	}
	full := &OperatorsChange{Operators: c.Operators, Recipients: attached}
	return full, full.Check()
}

// abridgeRecipients returns a list of the same length. Its first entry is the hash of all recipients, joined by newlines. The
// other entries are the placeholders "2", "3" and so on.
func abridgeRecipients(recipients []string) []string {
	out := make([]string, len(recipients))
	for i := range out {
		out[i] = strconv.Itoa(i + 1)
	}
	if len(out) > 0 {
		hash := sha256.Sum256([]byte(strings.Join(recipients, "\n")))
		out[0] = fmt.Sprintf("%s%x", recipientsHashPrefix, hash)
	}
	return out
}

func checkRecipientsSize(recipients []string) error {
	size := 0
	for _, r := range recipients {
		size += len(r)
	}
	if len(recipients) > MaxOperators || size > MaxAdmin {
		return fmt.Errorf("%w: %d recipients of %d bytes, limits %d and %d", ErrTooLarge, len(recipients), size, MaxOperators, MaxAdmin)
	}
	return nil
}
