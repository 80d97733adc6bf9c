package persist

import "errors"

// Partner is a store beside the Map that takes part in one of its transactions, such as a file system. Its changes happen if the
// transaction does, and else not.
type Partner interface {
	// Prepare runs when all else in the transaction has succeeded, and can still change the Map. After it, the partner must be able to
	// do what it has promised, also after a crash. An error ends the transaction.
	Prepare() error
	// Done is called once, before the next transaction begins, whether Prepare was or not. The outcome is nil if the transaction has
	// happened. If it is ErrFailed or ErrOutcome, nobody knows. With any other error nothing has happened.
	Done(outcome error)
}

var errRolledBack = errors.New("persist: the transaction was not committed")

// Map returns the Map that the transaction belongs to.
func (tx *Tx) Map() *Map { return tx.m }

// Join lets a partner take part in the transaction, which must be a writing one and no draft. The key stands for the partner: where it takes part
// already, begin is not called, and the result is what begin returned then. The partner that joined last is prepared first, and hears last
// of the outcome.
func (tx *Tx) Join(key any, begin func(tx *Tx) (Partner, error)) (Partner, error) {
	if err := tx.writable(); err != nil {
		return nil, err
	}
	if tx.draft {
		return nil, errDraft
	}
	if p := tx.joined[key]; p != nil {
		return p, nil
	}
	if err := tx.leaveGroup(); err != nil { // a partner hears of the outcome before the next transaction begins
		return nil, tx.note(err)
	}
	p, err := begin(tx)
	if err != nil {
		return nil, err
	}
	if tx.joined == nil {
		tx.joined = map[any]Partner{}
	}
	tx.joined[key], tx.partners = p, append(tx.partners, p)
	return p, nil
}

// prepare asks the partners whether the transaction can happen.
func (tx *Tx) prepare() error {
	for i := len(tx.partners) - 1; i >= 0; i-- {
		if err := tx.partners[i].Prepare(); err != nil {
			return err
		}
	}
	return tx.err
}

// tell tells the partners the outcome, if they do not know it.
func (tx *Tx) tell(outcome error) {
	partners := tx.partners
	tx.partners, tx.joined = nil, nil
	for _, p := range partners {
		p.Done(outcome)
	}
}
