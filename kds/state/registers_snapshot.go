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

// registersSnapshot is the header of a snapshot from LevelRegisters on. These parts come after it, in this order:
//
//   - the quotas, from LevelQuotas on
//   - the partial lists, from LevelLongLists on
//   - a nodesSnapshot, from LevelMoves on
//   - the policies, each with a policyExtension from LevelWithdrawals on, and with keyVersions from LevelDisabling on
//   - the registers, in records of fixed size
//   - the holds, from LevelHolds on, and the secrets, from LevelSecrets on
//   - whether AWS is allowed, from LevelAWS on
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

// policyExtension holds more fields of a policy. From LevelWithdrawals on, a snapshot stores it after each policy.
type policyExtension struct {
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

// encodeHead encodes the snapshot up to the first policy.
func (s *registersSnapshot) encodeHead(q *quotas, l partialLists, nodes *nodesSnapshot) ([]byte, error) {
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

// arrayOfSeven is the first byte of a registersSnapshot. No other snapshot format begins with this byte.
const arrayOfSeven = 0x87

// Sizes of records in bytes.
const (
	bindingRowBytes  = 32 + 4 + 4 + 1
	registerRowBytes = 4 + 32 + 8 + 4 + 32
	tombstoneBytes   = 4 + 8

	maxRegisterBytes = MaxRegisterBindings*bindingRowBytes + mostRegisters*registerRowBytes + mostRemovedRegisters*tombstoneBytes
)

func (h bindingRow) appendRecord(b []byte) []byte {
	b = append(b, h.id[:]...)
	b = binary.BigEndian.AppendUint32(b, h.number)
	b = binary.BigEndian.AppendUint32(b, h.confirmedEpoch)
	var flags byte
	if h.governed {
		flags |= flagGoverned
	}
	if h.debug {
		flags |= flagDebug
	}
	if h.dropped {
		flags |= flagDropped
	}
	return append(b, flags)
}

// Flags in the record of a binding. A policy's record has only flagGoverned.
const (
	flagGoverned = 1 << iota
	flagDebug
	flagDropped
)

func (c registerRow) appendRecord(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, c.bindingNumber)
	b = append(b, c.name[:]...)
	b = binary.BigEndian.AppendUint64(b, c.version)
	b = binary.BigEndian.AppendUint32(b, c.epoch)
	return append(b, c.digest[:]...)
}

func (g tombstone) appendRecord(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, g.bindingNumber)
	return binary.BigEndian.AppendUint64(b, g.namePrefix)
}

func parseBindingRow(b []byte) (bindingRow, error) {
	h := bindingRow{id: [32]byte(b), number: binary.BigEndian.Uint32(b[32:]), confirmedEpoch: binary.BigEndian.Uint32(b[36:])}
	flags := b[40]
	h.governed, h.debug, h.dropped = flags == flagGoverned, flags&flagDebug != 0, flags&flagDropped != 0
	if !h.governed && flags&^(flagDebug|flagDropped) != 0 {
		return h, errRegisterRows
	}
	return h, nil
}

func parseRegisterRow(b []byte) (registerRow, error) {
	c := registerRow{bindingNumber: binary.BigEndian.Uint32(b), name: [32]byte(b[4:]), version: binary.BigEndian.Uint64(b[36:]), epoch: binary.BigEndian.Uint32(b[44:]), digest: [32]byte(b[48:])}
	if c.epoch == 0 || (c.version == 0 && c.digest != [32]byte{}) {
		return c, errRegisterRows
	}
	return c, nil
}

func parseTombstone(b []byte) (tombstone, error) {
	return tombstone{bindingNumber: binary.BigEndian.Uint32(b), namePrefix: binary.BigEndian.Uint64(b[4:])}, nil
}

// writeRows writes records in pieces of about 64 KiB.
func writeRows[R interface{ appendRecord([]byte) []byte }](w io.Writer, all iter.Seq[R]) (written int64, err error) {
	const piece = 64 << 10
	b := make([]byte, 0, piece+1<<10)
	flush := func() bool {
		var n int
		n, err = w.Write(b)
		written, b = written+int64(n), b[:0]
		return err == nil
	}
	for r := range all {
		if b = r.appendRecord(b); len(b) >= piece && !flush() {
			return written, err
		}
	}
	if len(b) > 0 {
		flush()
	}
	return written, err
}

func (s *registers) writeTo(w io.Writer) (int64, error) {
	a, err := writeRows(w, s.bindings.iterateFrom([keySize]byte{}))
	if err != nil {
		return a, err
	}
	b, err := writeRows(w, s.live.iterateFrom([keySize]byte{}))
	if err != nil {
		return a + b, err
	}
	c, err := writeRows(w, s.tombstones.iterateFrom([keySize]byte{}))
	return a + b + c, err
}

func readRows[R row](r io.Reader, n uint64, size int, parse func([]byte) (R, error)) (rows[R], error) {
	b := make([]byte, size)
	return collectSortedRows(int(n), func() (R, error) {
		if _, err := io.ReadFull(r, b); err != nil {
			var none R
			return none, fmt.Errorf("%w: %w", errRegisterRows, err)
		}
		return parse(b)
	})
}

// restoreRegisters reads the records that head announces, and refuses values that Apply cannot produce.
func restoreRegisters(head *registersSnapshot, epoch uint64, r io.Reader) (s registers, err error) {
	if head.Cells > mostRegisters || head.Graves > mostRemovedRegisters || head.Holders > MaxRegisterBindings {
		return s, ErrFull
	}
	if head.Lost > epoch || head.Assured > epoch || (epoch > math.MaxUint32 && head.Cells > 0) {
		return s, errors.New("registers of an epoch that is still to come")
	}
	s.lossEpoch, s.constraintsConfirmedEpoch = head.Lost, head.Assured
	if s.bindings, err = readRows(r, head.Holders, bindingRowBytes, parseBindingRow); err != nil {
		return s, err
	}
	if s.live, err = readRows(r, head.Cells, registerRowBytes, parseRegisterRow); err != nil {
		return s, err
	}
	if s.tombstones, err = readRows(r, head.Graves, tombstoneBytes, parseTombstone); err != nil {
		return s, err
	}
	return s, s.recountBindings(epoch)
}

// recountBindings counts the registers and removed names of each binding, because its record does not have these counts.
func (s *registers) recountBindings(epoch uint64) error {
	sorted := slices.Collect(s.bindings.iterateFrom([keySize]byte{}))
	list := make([]*bindingRow, len(sorted)) // by number
	for i := range sorted {
		h := &sorted[i]
		if int(h.number) >= len(list) || list[h.number] != nil || uint64(h.confirmedEpoch) > epoch {
			return errRegisterRows
		}
		list[h.number] = h
	}
	for c := range s.live.iterateFrom([keySize]byte{}) {
		if int(c.bindingNumber) >= len(list) || uint64(c.epoch) > epoch {
			return errRegisterRows
		}
		list[c.bindingNumber].live++
	}
	for g := range s.tombstones.iterateFrom([keySize]byte{}) {
		if int(g.bindingNumber) >= len(list) {
			return errRegisterRows
		}
		list[g.bindingNumber].removed++
	}
	return s.replaceBindings(sorted)
}

// replaceBindings stores the recounted bindings, and adds up their use of the room.
func (s *registers) replaceBindings(sorted []bindingRow) (err error) {
	next := 0
	s.bindings, err = collectSortedRows(len(sorted), func() (bindingRow, error) {
		h := sorted[next]
		next++
		if h.live > MaxRegistersOf || (h.dropped && h.live+h.removed > 0) || (!h.dropped && h.live+h.removed+h.confirmedEpoch == 0) {
			return h, errRegisterRows
		}
		if !h.governed {
			s.constraintUse.addBinding(&h)
		}
		if h.debug {
			s.debugUse.addBinding(&h)
		}
		if h.dropped {
			s.countDropped(&h)
		}
		return h, nil
	})
	return err
}

// parseRegisters parses a snapshot of LevelRegisters or later.
func parseRegisters(src *snapshotReader, level uint64) (*data, error) {
	var s registersSnapshot
	if err := src.readValue(largestState, &s); err != nil {
		return nil, err
	}
	if at := s.Governed.State.Level; at > level {
		return nil, fmt.Errorf("%w: feature level %d, this build knows %d", ErrKind, at, level)
	} else if at < LevelRegisters || s.Label != registersLabelAt(at) {
		return nil, fmt.Errorf("label %.40q at level %d", s.Label, at)
	}
	var q quotas
	if s.Governed.State.Level >= LevelQuotas {
		if err := src.readValue(maxQuotasSize, &q); err != nil {
			return nil, err
		}
	}
	var l partialLists
	if s.Governed.State.Level >= LevelLongLists {
		if err := src.readValue(maxListsSize, &l); err != nil {
			return nil, err
		}
		if err := l.checkRestored(); err != nil {
			return nil, err
		}
	}
	var nodes nodesSnapshot
	if s.Governed.State.Level >= LevelMoves {
		if err := src.readValue(maxNodesSize, &nodes); err != nil {
			return nil, err
		}
	}
	d, err := s.Governed.restoreState(func(p *Policy) error {
		if err := src.readValue(maxGovernedSize, p); err != nil || s.Governed.State.Level < LevelWithdrawals {
			return err
		}
		var more policyExtension
		if err := src.readValue(maxWithdrawalsSize, &more); err != nil {
			return err
		}
		p.floorsBindNamedBuilds, p.withdrawn = more.Held, orNil(more.Withdrawn)
		if s.Governed.State.Level >= LevelDisabling {
			if err := src.readValue(maxVersionsSize, &p.versions); err != nil {
				return err
			}
			p.versions.Roots = orNil(p.versions.Roots)
		}
		if s.Governed.State.Level >= LevelKeyRecords {
			if err := src.readValue(1, &p.nameTaken); err != nil {
				return err
			}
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
	if err := d.restoreAWS(src); err != nil {
		return nil, err
	}
	if err := src.expectEOF(); err != nil {
		return nil, err
	}
	q.Uses = orNil(q.Uses)
	if err := q.checkRestored(d); err != nil {
		return nil, err
	}
	d.quotas, d.partialLists = q, orNil(l)
	if len(d.keptLists()) != len(l) {
		return nil, ErrFull
	}
	if err := nodes.restoreInto(d); err != nil {
		return nil, err
	}
	said, err := s.encodeHead(&q, l, &nodes)
	if err != nil {
		return nil, err
	}
	again, err := d.encodeSnapshotHead()
	if err == nil && !bytes.Equal(said, again) {
		err = errExtraData
	}
	return d, err
}
