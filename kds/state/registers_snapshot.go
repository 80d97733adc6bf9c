package state

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

const (
	registersLabel   = "claviger/state/v5"
	withdrawalsLabel = "claviger/state/v6"
	quotasLabel      = "claviger/state/v7"
	listsLabel       = "claviger/state/v8"
	nodesLabel       = "claviger/state/v9"
)

// registersSnapshot is the encoded form of data from LevelRegisters on. From LevelQuotas on the
// quotas follow it, from LevelLongLists on the lists, and from LevelMoves on a nodesSnapshot. Then come the policies, from LevelWithdrawals
// on each with its laterPolicy, and the registers, in records of fixed size.
type registersSnapshot struct {
	_        struct{} `cbor:",toarray"`
	Label    string
	Governed governedSnapshot
	Lost     uint64
	Assured  uint64
	Holders  uint64
	Cells    uint64
	Graves   uint64
}

// laterPolicy follows a policy in a snapshot from LevelWithdrawals on, with what it did not have before.
type laterPolicy struct {
	_         struct{} `cbor:",toarray"`
	Held      bool
	Withdrawn []withdrawals
}

func registersLabelAt(level uint64) string {
	switch {
	case level < LevelWithdrawals:
		return registersLabel
	case level < LevelQuotas:
		return withdrawalsLabel
	case level < LevelLongLists:
		return quotasLabel
	case level < LevelMoves:
		return listsLabel
	}
	return nodesLabel
}

// maxQuotasSize bounds the encoded quotas in bytes.
const maxQuotasSize = 8 << 10

// encoded is the head with what follows it, up to the first policy.
func (s *registersSnapshot) encoded(q *quotas, l lists, nodes *nodesSnapshot) ([]byte, error) {
	raw, err := api.MarshalCanonical(s)
	if err != nil || s.Governed.State.Level < LevelQuotas {
		return raw, err
	}
	more, err := api.MarshalCanonical(q)
	if raw = append(raw, more...); err != nil || s.Governed.State.Level < LevelLongLists {
		return raw, err
	}
	more, err = api.MarshalCanonical(l)
	if raw = append(raw, more...); err != nil || s.Governed.State.Level < LevelMoves {
		return raw, err
	}
	more, err = api.MarshalCanonical(nodes)
	return append(raw, more...), err
}

// arrayOfSeven is the first byte of the form, which no other has.
const arrayOfSeven = 0x87

// Sizes of records in bytes.
const (
	holderBytes = 32 + 4 + 4 + 1
	cellBytes   = 4 + 32 + 8 + 4 + 32
	graveBytes  = 4 + 8

	maxRegisterBytes = MaxRegisterBindings*holderBytes + mostRegisters*cellBytes + mostRemovedRegisters*graveBytes
)

func (h holder) append(b []byte) []byte {
	b = append(b, h.id[:]...)
	b = binary.BigEndian.AppendUint32(b, h.number)
	b = binary.BigEndian.AppendUint32(b, h.confirmed)
	var flags byte
	if h.governed {
		flags |= holderGoverned
	}
	if h.debug {
		flags |= holderDebug
	}
	if h.dropped {
		flags |= holderDropped
	}
	return append(b, flags)
}

// Flags in the record of a binding. A policy has only the first.
const (
	holderGoverned = 1 << iota
	holderDebug
	holderDropped
)

func (c cell) append(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, c.binding)
	b = append(b, c.name[:]...)
	b = binary.BigEndian.AppendUint64(b, c.version)
	b = binary.BigEndian.AppendUint32(b, c.epoch)
	return append(b, c.digest[:]...)
}

func (g grave) append(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, g.binding)
	return binary.BigEndian.AppendUint64(b, g.print)
}

func holderOf(b []byte) (holder, error) {
	h := holder{id: [32]byte(b), number: binary.BigEndian.Uint32(b[32:]), confirmed: binary.BigEndian.Uint32(b[36:])}
	flags := b[40]
	h.governed, h.debug, h.dropped = flags == holderGoverned, flags&holderDebug != 0, flags&holderDropped != 0
	if !h.governed && flags&^(holderDebug|holderDropped) != 0 {
		return h, errRegisterRows
	}
	return h, nil
}

func cellOf(b []byte) (cell, error) {
	c := cell{binding: binary.BigEndian.Uint32(b), name: [32]byte(b[4:]), version: binary.BigEndian.Uint64(b[36:]), epoch: binary.BigEndian.Uint32(b[44:]), digest: [32]byte(b[48:])}
	if c.epoch == 0 || c.version == 0 && c.digest != [32]byte{} {
		return c, errRegisterRows
	}
	return c, nil
}

func graveOfBytes(b []byte) (grave, error) {
	return grave{binding: binary.BigEndian.Uint32(b), print: binary.BigEndian.Uint64(b[4:])}, nil
}

// writeRows writes records in pieces of some size.
func writeRows[R interface{ append([]byte) []byte }](w io.Writer, all iter.Seq[R]) (written int64, err error) {
	const piece = 64 << 10
	b := make([]byte, 0, piece+1<<10)
	flush := func() bool {
		var n int
		n, err = w.Write(b)
		written, b = written+int64(n), b[:0]
		return err == nil
	}
	for r := range all {
		if b = r.append(b); len(b) >= piece && !flush() {
			return written, err
		}
	}
	if len(b) > 0 {
		flush()
	}
	return written, err
}

// writeTo writes the records.
func (s *registers) writeTo(w io.Writer) (int64, error) {
	a, err := writeRows(w, s.holders.from([keySize]byte{}))
	if err != nil {
		return a, err
	}
	b, err := writeRows(w, s.cells.from([keySize]byte{}))
	if err != nil {
		return a + b, err
	}
	c, err := writeRows(w, s.graves.from([keySize]byte{}))
	return a + b + c, err
}

// readRows reads n records.
func readRows[R row](r io.Reader, n uint64, size int, parse func([]byte) (R, error)) (rows[R], error) {
	b := make([]byte, size)
	return gather(int(n), func() (R, error) {
		if _, err := io.ReadFull(r, b); err != nil {
			var none R
			return none, fmt.Errorf("%w: %w", errRegisterRows, err)
		}
		return parse(b)
	})
}

// restoreRegisters reads the records that belong to a head, and checks what Apply would have guaranteed.
func restoreRegisters(head *registersSnapshot, epoch uint64, r io.Reader) (s registers, err error) {
	if head.Cells > mostRegisters || head.Graves > mostRemovedRegisters || head.Holders > MaxRegisterBindings {
		return s, ErrFull
	}
	if head.Lost > epoch || head.Assured > epoch || epoch > math.MaxUint32 && head.Cells > 0 {
		return s, errors.New("registers of an epoch that is still to come")
	}
	s.lost, s.assured = head.Lost, head.Assured
	if s.holders, err = readRows(r, head.Holders, holderBytes, holderOf); err != nil {
		return s, err
	}
	if s.cells, err = readRows(r, head.Cells, cellBytes, cellOf); err != nil {
		return s, err
	}
	if s.graves, err = readRows(r, head.Graves, graveBytes, graveOfBytes); err != nil {
		return s, err
	}
	return s, s.recount(epoch)
}

// recount counts what every binding has, which is not in their records.
func (s *registers) recount(epoch uint64) error {
	sorted := slices.Collect(s.holders.from([keySize]byte{}))
	list := make([]*holder, len(sorted)) // by number
	for i := range sorted {
		h := &sorted[i]
		if int(h.number) >= len(list) || list[h.number] != nil || uint64(h.confirmed) > epoch {
			return errRegisterRows
		}
		list[h.number] = h
	}
	for c := range s.cells.from([keySize]byte{}) {
		if int(c.binding) >= len(list) || uint64(c.epoch) > epoch {
			return errRegisterRows
		}
		list[c.binding].live++
	}
	for g := range s.graves.from([keySize]byte{}) {
		if int(g.binding) >= len(list) {
			return errRegisterRows
		}
		list[g.binding].removed++
	}
	return s.replaceHolders(sorted)
}

// replaceHolders takes over all bindings, in order, with what they have.
func (s *registers) replaceHolders(sorted []holder) (err error) {
	next := 0
	s.holders, err = gather(len(sorted), func() (holder, error) {
		h := sorted[next]
		next++
		if h.live > MaxRegistersOf || h.dropped && h.live+h.removed > 0 || !h.dropped && h.live+h.removed+h.confirmed == 0 {
			return h, errRegisterRows
		}
		if !h.governed {
			s.inline.add(&h)
		}
		if h.debug {
			s.debug.add(&h)
		}
		if h.dropped {
			s.countDropped(&h)
		}
		return h, nil
	})
	return err
}

// parseRegisters reads the form of LevelRegisters.
func parseRegisters(src *source, level uint64) (*data, error) {
	var s registersSnapshot
	if err := src.value(largestState, &s); err != nil {
		return nil, err
	}
	if at := s.Governed.State.Level; at > level {
		return nil, fmt.Errorf("%w: feature level %d, this build knows %d", ErrKind, at, level)
	} else if at < LevelRegisters || s.Label != registersLabelAt(at) {
		return nil, fmt.Errorf("label %.40q at level %d", s.Label, at)
	}
	var q quotas
	if s.Governed.State.Level >= LevelQuotas {
		if err := src.value(maxQuotasSize, &q); err != nil {
			return nil, err
		}
	}
	var l lists
	if s.Governed.State.Level >= LevelLongLists {
		if err := src.value(maxListsSize, &l); err != nil {
			return nil, err
		}
		if err := l.check(); err != nil {
			return nil, err
		}
	}
	var nodes nodesSnapshot
	if s.Governed.State.Level >= LevelMoves {
		if err := src.value(maxNodesSize, &nodes); err != nil {
			return nil, err
		}
	}
	d, err := s.Governed.data(func(p *Policy) error {
		if err := src.value(maxGovernedSize, p); err != nil || s.Governed.State.Level < LevelWithdrawals {
			return err
		}
		var more laterPolicy
		if err := src.value(maxWithdrawalsSize, &more); err != nil {
			return err
		}
		p.held, p.withdrawn = more.Held, orNil(more.Withdrawn)
		if s.Governed.State.Level >= LevelDisabling {
			if err := src.value(maxVersionsSize, &p.versions); err != nil {
				return err
			}
			p.versions.Roots = orNil(p.versions.Roots)
		}
		return checkWithdrawals(p.withdrawn)
	})
	if err != nil {
		return nil, err
	}
	if d.registers, err = restoreRegisters(&s, d.epoch, src); err != nil {
		return nil, err
	}
	if err := d.registers.checkLevel(s.Governed.State.Level); err != nil {
		return nil, err
	}
	if err := d.restoreHolds(src); err != nil {
		return nil, err
	}
	if err := d.restoreSecrets(src); err != nil {
		return nil, err
	}
	if err := src.ended(); err != nil {
		return nil, err
	}
	q.Uses = orNil(q.Uses)
	if err := q.check(d); err != nil {
		return nil, err
	}
	d.quotas, d.lists = q, orNil(l)
	if len(d.keptLists()) != len(l) {
		return nil, ErrFull
	}
	if err := nodes.restore(d); err != nil {
		return nil, err
	}
	said, err := s.encoded(&q, l, &nodes)
	if err != nil {
		return nil, err
	}
	again, err := d.head()
	if err == nil && !bytes.Equal(said, again) {
		err = errMore
	}
	return d, err
}
