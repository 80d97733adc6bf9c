package persist

import "errors"

// Partner is another store, such as a file system, that takes part in a Map's transaction by two-phase commit. Its
// changes take effect if and only if the transaction commits.
type Partner interface {
	// Prepare runs after everything else in the transaction has succeeded, and may still change the Map. Once it returns,
	// the partner must be able to commit, even after a crash. An error aborts the transaction.
	Prepare() error
	// Done is called exactly once, before the next transaction begins, even if Prepare was not called. The outcome is nil
	// if the transaction committed. After ErrFailed or ErrOutcome the result is unknown. After any other error nothing was
	// committed.
	Done(outcome error)
}

var errTxRolledBack = errors.New("persist: the transaction was not committed")

// Map returns the Map that the transaction belongs to.
func (tx *Tx) Map() *Map { return tx.m }

// Join adds a partner to the transaction, which must be writable and not a draft. The key identifies the partner: if it
// has already joined, Join returns it without calling begin. The partner that joined last is prepared first and
// notified last.
func (tx *Tx) Join(key any, begin func(tx *Tx) (Partner, error)) (Partner, error) {
	if err := tx.checkWritable(); err != nil {
		return nil, err
	}
	if tx.draft {
		return nil, errDraft
	}
	if p := tx.joined[key]; p != nil {
		return p, nil
	}
	// A partner must learn the outcome before the next transaction begins, which group commit does not allow.
	if err := tx.leaveGroup(); err != nil {
		return nil, tx.recordError(err)
	}
	p, err := begin(tx)
	if err != nil {
		return nil, err
	}
	if tx.joined == nil {
		tx.joined = map[any]Partner{}
	}
	tx.joined[key] = p
	tx.partners = append(tx.partners, p)
	return p, nil
}

// preparePartners prepares the partners, in reverse order of joining.
func (tx *Tx) preparePartners() error {
	for i := len(tx.partners) - 1; i >= 0; i-- {
		if err := tx.partners[i].Prepare(); err != nil {
			return err
		}
	}
	return tx.err
}

// notifyPartners reports the outcome to the partners, unless that has been done already.
func (tx *Tx) notifyPartners(outcome error) {
	partners := tx.partners
	tx.partners = nil
	tx.joined = nil
	for _, p := range partners {
		p.Done(outcome)
	}
}
