package state

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"github.com/claviger/claviger/kds/govern"
)

const (
	// maxWithdrawals is how many withdrawn approvals of one approver are stored individually.
	maxWithdrawals = 32
	// withdrawalSize is how many bytes one withdrawal is charged.
	withdrawalSize = 64
	// maxWithdrawalsSize bounds the withdrawals of one policy in a snapshot, in bytes.
	maxWithdrawalsSize = govern.MaxApprovers * (maxWithdrawals*withdrawalSize + govern.MaxSignature)
)

// withdrawals are the approvals of one approver that no longer count. The state must remember them, because the signatures are
// public and still verify. The state forgets them when the next statement is carried out, because that ends all older proposals.
type withdrawals struct {
	_     struct{} `cbor:",toarray"`
	Key   []byte   // public SSH key
	Until string   // all statements that expire on this day or earlier are withdrawn; empty until List overflows
	List  []withdrawal
}

// withdrawal identifies a statement for which this approver's signature no longer counts. That applies even if the approver has
// not signed it yet.
type withdrawal struct {
	_         struct{} `cbor:",toarray"`
	Expires   string   // as in govern.Statement
	Statement [32]byte // hash
}

// size returns how many bytes the record is charged. The record itself counts as one more withdrawal.
func (w *withdrawals) size() int { return len(w.Key) + withdrawalSize*(1+len(w.List)) }

func (w *withdrawals) covers(s withdrawal) bool {
	return s.Expires <= w.Until || slices.Contains(w.List, s)
}

// add remembers one more withdrawal. If the list overflows, the withdrawals that expire first leave it, and w.Until is set to
// their expiry day. That also withdraws all other statements that expire by that day. The approver must then sign a new
// statement with a later expiry.
func (w *withdrawals) add(s withdrawal) {
	if w.covers(s) {
		return
	}
	w.List = append(slices.Clone(w.List), s)
	if len(w.List) > maxWithdrawals {
		w.Until = slices.MinFunc(w.List, func(a, b withdrawal) int { return cmp.Compare(a.Expires, b.Expires) }).Expires
		w.List = slices.DeleteFunc(w.List, func(s withdrawal) bool { return s.Expires <= w.Until })
	}
}

func findWithdrawals(list []withdrawals, key []byte) (at int, found bool) {
	return slices.BinarySearchFunc(list, key, func(w withdrawals, key []byte) int { return bytes.Compare(w.Key, key) })
}

// recordWithdrawals records the withdrawals that the statement s causes. text is the text of s, and openBefore lists the
// proposals that were open before s. If a proposal has ended without being carried out, everybody who signed or rejected it
// withdraws it. An approver who rejects a proposal withdraws it even if the proposal stays open.
func (p *Policy) recordWithdrawals(openBefore []Proposal, text []byte, s *govern.Statement, signers []approval) error {
	for i := range openBefore {
		proposal := &openBefore[i]
		if bytes.Equal(proposal.Statement, text) { // this is statement s itself
			continue
		}
		var keys [][]byte // of the approvers who withdraw this proposal
		stillOpen := slices.ContainsFunc(p.Open, func(open Proposal) bool { return bytes.Equal(open.Statement, proposal.Statement) })
		if !stillOpen {
			signed, err := proposal.approvals()
			if err != nil {
				return err
			}
			keys = slices.Clone(proposal.Rejected)
			for _, by := range signed {
				keys = append(keys, by.key)
			}
		}
		id := govern.Hash(proposal.Statement)
		if s.Proposal == id { // s rejects this proposal
			for _, by := range signers {
				keys = append(keys, by.key)
			}
		}
		if len(keys) == 0 {
			continue
		}

		proposed, err := govern.Parse(proposal.Statement)
		if err != nil {
			return err
		}
		p.withdrawn = slices.Clone(p.withdrawn)
		for _, key := range keys {
			at, found := findWithdrawals(p.withdrawn, key)
			if !found {
				p.withdrawn = slices.Insert(p.withdrawn, at, withdrawals{Key: key})
			}
			p.withdrawn[at].add(withdrawal{Expires: proposed.Expires, Statement: id})
		}
	}
	return nil
}

// checkNotWithdrawn returns ErrWithdrawn if one of the signers has withdrawn the statement, which is given as text and parsed.
func (p *Policy) checkNotWithdrawn(text []byte, s *govern.Statement, signers []approval) error {
	for _, by := range signers {
		at, found := findWithdrawals(p.withdrawn, by.key)
		if found && p.withdrawn[at].covers(withdrawal{Expires: s.Expires, Statement: govern.Hash(text)}) {
			return ErrWithdrawn
		}
	}
	return nil
}

// checkWithdrawals refuses restored withdrawals that Apply cannot produce.
func checkWithdrawals(list []withdrawals) error {
	if len(list) > govern.MaxApprovers {
		return ErrFull
	}
	for i := range list {
		w := &list[i]
		inOrder := i == 0 || bytes.Compare(list[i-1].Key, w.Key) < 0
		isEmpty := w.Until == "" && len(w.List) == 0
		if !inOrder || isEmpty || len(w.List) > maxWithdrawals {
			return errors.New("withdrawn approvals are inconsistent")
		}
	}
	return nil
}
