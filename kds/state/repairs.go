package state

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"reflect"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const (
	// maxExcuses is how many excuses of one epoch are kept. A further one replaces the oldest.
	maxExcuses = 128
	// partsCapacity is how full the policies' capacity may be after a part has been stored. The rest is left for statements.
	partsCapacity = MaxGoverned / 8 * 7

	maxRepairKeys = 2 * govern.MaxApprovers // approvers and writers
	// Bytes that a policy is charged for a listing besides its part, and for a key in a list. They cover the encodings.
	listingOverhead = 256
	keyIDSize       = 34

	// maxRepairSize bounds one encoded repair. Its withheld names are all in one statement.
	maxRepairSize  = 64 + govern.MaxStatement + maxRepairKeys*(listingOverhead+api.MaxRepairPart+(govern.MaxApprovers+1)*keyIDSize)
	maxExcusesSize = maxExcuses * (16 << 10)
)

// ListRepairs records what one approver or writer says about many policies. Every node verifies the signature in Apply.
type ListRepairs struct {
	_         struct{} `cbor:",toarray"`
	List      []byte   // see govern.RepairList
	Signature []byte
}

// PutRepairPart stores the data whose hash an approver's list has announced.
type PutRepairPart struct {
	_      struct{} `cbor:",toarray"`
	Policy [32]byte
	Data   []byte
}

// Repaired is the result of ListRepairs and PutRepairPart.
type Repaired struct{ Changed bool }

func (*ListRepairs) kindNumber() uint64      { return kindListRepairs }
func (*ListRepairs) requiredLevel() uint64   { return LevelRepairs }
func (*PutRepairPart) kindNumber() uint64    { return kindPutRepairPart }
func (*PutRepairPart) requiredLevel() uint64 { return LevelRepairs }

func (e *ListRepairs) checkWellFormed() error {
	if len(e.List) == 0 || len(e.List) > api.MaxRepairList || len(e.Signature) == 0 || len(e.Signature) > govern.MaxSignature {
		return fmt.Errorf("%w: a list of %d bytes, with a signature of %d", ErrEntry, len(e.List), len(e.Signature))
	}
	return nil
}

func (e *PutRepairPart) checkWellFormed() error {
	if len(e.Data) == 0 || len(e.Data) > api.MaxRepairPart {
		return fmt.Errorf("%w: a part of %d bytes", ErrEntry, len(e.Data))
	}
	return nil
}

// repair is a policy's way back after a loss, from LevelRepairs on. Its slices are read only.
type repair struct {
	_         struct{}  `cbor:",toarray"`
	Confirmed uint64    // the last epoch in which its secrets, holds, certificates and tokens were confirmed
	Writers   []api.ID  // those for whom the secrets still wait after the confirmation
	Listings  []listing // of this epoch, at most one for each key of the document in force

	WithheldNames []string // see Policy.WithheldNames
}

// listing is a key's latest entry for a policy.
type listing struct {
	_     struct{} `cbor:",toarray"`
	Key   api.ID
	Entry api.RepairEntry
	Part  []byte // empty until the data of Entry.Part has arrived
}

func (r *repair) size() int {
	n := keyIDSize*len(r.Writers) + withheldNameSize*len(r.WithheldNames)
	for _, l := range r.Listings {
		n += listingOverhead + keyIDSize*len(l.Entry.WithoutWriters) + len(l.Part)
	}
	return n
}

// listingOf returns a key's listing, which is empty if the key has signed nothing.
func (r *repair) listingOf(key api.ID) listing {
	if at := slices.IndexFunc(r.Listings, func(l listing) bool { return l.Key == key }); at >= 0 {
		return r.Listings[at]
	}
	return listing{}
}

func keyIDs(texts []string) (ids []api.ID) {
	for _, text := range texts {
		ids = append(ids, govern.KeyID(text))
	}
	return ids
}

// writersOf returns the writers that take part in a repair. Apply accepts a document with more writers than the commands do, but a
// snapshot has no room for them.
func writersOf(doc *govern.Document) []string {
	return doc.Writers[:min(len(doc.Writers), govern.MaxApprovers)]
}

// isExcused reports whether the operators' latest statement about this key and policy is an excuse.
func (d *data) isExcused(p *Policy, key api.ID) bool {
	for _, e := range slices.Backward(d.excuses) {
		if slices.Contains(e.Keys, key) && covers(&e, p) {
			return !e.Undo
		}
	}
	return false
}

func covers(e *api.Excuse, p *Policy) bool {
	return len(e.Teams)+len(e.Policies) == 0 || slices.Contains(e.Teams, p.teamName()) || slices.Contains(e.Policies, api.ID(p.ID))
}

// quorum says whose signatures count for a policy, and how many are needed.
type quorum struct {
	keys              []api.ID // the approvers who are not excused
	change, reopening int
}

func (d *data) repairQuorum(p *Policy, approvers *govern.Approvers) quorum {
	q := quorum{keys: slices.DeleteFunc(keyIDs(approvers.Keys), func(key api.ID) bool { return d.isExcused(p, key) })}
	q.change, q.reopening = govern.NeededWhileClosed(int(approvers.Threshold), len(approvers.Keys), len(approvers.Keys)-len(q.keys))
	return q
}

// missingSignatures returns how many more approvers must sign a statement. The signers are approvers of the document in force.
func (d *data) missingSignatures(p *Policy, inForce *govern.Document, signers []approval) uint64 {
	if d.level < LevelRepairs || !d.isClosed(p) {
		return inForce.Approvers.Threshold - min(inForce.Approvers.Threshold, uint64(len(signers)))
	}
	q := d.repairQuorum(p, &inForce.Approvers)
	missing := q.change
	for _, by := range signers {
		if slices.Contains(q.keys, sha256.Sum256(by.key)) {
			missing--
		}
	}
	return uint64(max(missing, 0))
}

// awaitsRepair reports whether a policy is unconfirmed, or its secrets wait for a writer.
func (d *data) awaitsRepair(p *Policy) bool {
	return !d.policyConfirmed(p) || len(p.repair.Writers) > 0
}

// advanceRepair reopens and confirms p, which must be a private copy, as far as the listings allow. Only the operators' excuse
// itself may do that without any approver. Otherwise a host could open a lost policy by replaying its creation, if the approvers
// of the first document are excused.
func (d *data) advanceRepair(p *Policy, inForce *govern.Document, byExcuse bool) {
	r := &p.repair
	q := d.repairQuorum(p, &inForce.Approvers)
	writers := keyIDs(writersOf(inForce))
	keys := append(keyIDs(inForce.Approvers.Keys), writers...)
	r.Listings = orNil(slices.DeleteFunc(slices.Clone(r.Listings), func(l listing) bool { return !slices.Contains(keys, l.Key) }))

	var current []api.RepairEntry // those that count, and name the policy as it is
	for _, key := range q.keys {
		if e := r.listingOf(key).Entry; e.Last == p.Last {
			current = append(current, e)
		}
	}
	if !d.policyConfirmed(p) {
		if len(current) < q.reopening || (len(current) == 0 && !byExcuse) {
			return
		}
		p.reopened = d.epoch
		if slices.ContainsFunc(current, func(e api.RepairEntry) bool { return e.Unfinished }) {
			return
		}
		r.Confirmed = d.epoch
		r.Writers = writers
		for i := range r.Listings {
			r.Listings[i].Part = nil
		}
	}

	neededWaivers := max(1, min(int(inForce.Approvers.Threshold), len(q.keys)))
	r.Writers = orNil(slices.DeleteFunc(slices.Clone(r.Writers), func(writer api.ID) bool {
		waivers := 0
		for _, e := range current {
			if slices.Contains(e.WithoutWriters, writer) {
				waivers++
			}
		}
		return waivers >= neededWaivers || !slices.Contains(writers, writer) || d.isWriterDone(p, writer)
	}))
	if len(r.Writers) == 0 {
		r.Listings = nil
	}
}

// isWriterDone reports whether a writer has declared that none of its writes is missing, or is excused.
func (d *data) isWriterDone(p *Policy, writer api.ID) bool {
	e := p.repair.listingOf(writer).Entry
	return (!e.Last.IsZero() && !e.Unfinished) || d.isExcused(p, writer)
}

func (d *data) listRepairs(e *ListRepairs) (any, error) {
	list, err := govern.ParseRepairList(e.List)
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	case list.Cluster != d.clusterID:
		return nil, fmt.Errorf("%w: it belongs to cluster %s", ErrStatement, list.Cluster)
	case list.Epoch != d.epoch:
		return nil, ErrEpoch
	}
	signer, err := govern.Verify(e.List, e.Signature)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrApprover, err)
	}
	after := *d // a refused list must change nothing
	var result Repaired
	for _, entry := range list.Policies {
		changed, err := after.recordListing(signer.Wire, entry)
		if err != nil {
			return nil, err
		}
		result.Changed = result.Changed || changed
	}
	*d = after
	return result, nil
}

// recordListing replaces a key's entry for a policy. It ignores the entry if the policy does not await the key.
func (d *data) recordListing(signer []byte, entry api.RepairEntry) (changed bool, err error) {
	p, ok := d.policies.get(entry.Policy)
	if !ok || p.Name != entry.Name || !d.awaitsRepair(p) || !MentionsKey(signer)(p) {
		return false, nil
	}
	inForce, err := p.Document()
	if err != nil {
		return false, err
	}
	key := api.ID(sha256.Sum256(signer))
	if _, approves := inForce.Approvers.Find(signer); !approves {
		if !slices.Contains(keyIDs(writersOf(inForce)), key) {
			return false, nil
		}
		entry.Part = api.ID{} // only approvers store parts
	}
	old := p.repair.listingOf(key)
	if d.isExcused(p, key) { // otherwise a removed approver could keep the others busy with new parts
		entry.Part = old.Entry.Part
	}
	added := listing{Key: key, Entry: entry}
	if reflect.DeepEqual(old.Entry, entry) {
		return false, nil
	}
	if old.Entry.Part == entry.Part {
		added.Part = old.Part
	}
	next := *p
	next.repair.Listings = append(slices.DeleteFunc(slices.Clone(p.repair.Listings), func(l listing) bool { return l.Key == added.Key }), added)
	d.advanceRepair(&next, inForce, false)
	return true, d.putPolicy(&next)
}

func (d *data) putRepairPart(e *PutRepairPart) (any, error) {
	p, ok := d.policies.get(e.Policy)
	if !ok {
		return nil, ErrPolicy
	}
	if d.policyConfirmed(p) { // nobody needs the part any more
		return Repaired{}, nil
	}
	next := *p
	next.repair.Listings = slices.Clone(p.repair.Listings)
	hash := api.ID(sha256.Sum256(e.Data))
	announced := false
	for i, l := range p.repair.Listings {
		if l.Entry.Part == hash {
			next.repair.Listings[i].Part = e.Data
			announced = true
		}
	}
	switch {
	case !announced:
		return nil, fmt.Errorf("%w: no approver's list for %s announces this part", ErrApprover, p.Name)
	case next.size() == p.size():
		return Repaired{}, nil
	case next.size() > d.policies.roomFor(p, partsCapacity):
		return nil, fmt.Errorf("%w: there is no room for the lost statements of %s; repair other policies first", ErrFull, p.Name)
	}
	return Repaired{Changed: true}, d.putPolicy(&next)
}

// excuseKeys records the operators' statement, and counts again for the policies that have one of its keys.
func (d *data) excuseKeys(e *api.Excuse) error {
	after := *d // a refused statement must change nothing
	after.excuses = append(slices.Clone(d.excuses[max(0, len(d.excuses)+1-maxExcuses):]), withoutEmptyLists(*e))
	err := d.policies.forEach(func(p *Policy) error {
		if !covers(e, p) || !d.awaitsRepair(p) {
			return nil
		}
		inForce, err := p.Document()
		if err != nil {
			return err
		}
		isNamed := func(text string) bool { return slices.Contains(e.Keys, govern.KeyID(text)) }
		namesApprover := slices.ContainsFunc(inForce.Approvers.Keys, isNamed)
		if !namesApprover && !slices.ContainsFunc(writersOf(inForce), isNamed) {
			return nil
		}
		next := *p
		after.advanceRepair(&next, inForce, namesApprover)
		return after.putPolicy(&next)
	})
	if err != nil {
		return err
	}
	*d = after
	return nil
}

func withoutEmptyLists(e api.Excuse) api.Excuse {
	e.Teams, e.Policies = orNil(e.Teams), orNil(e.Policies)
	return e
}

// startRepairs runs when the cluster reaches LevelRepairs. Until then, a policy was confirmed together with its registers.
func (d *data) startRepairs() {
	before := d.policies
	_ = before.forEach(func(p *Policy) error {
		if epoch := d.registersConfirmedEpoch(p.ID); epoch > 0 {
			next := *p
			next.repair.Confirmed = epoch
			d.policies.byID.put(p.ID[:], &next)
		}
		return nil
	})
}

// recoverRepairs drops what people have signed for the epoch that has ended. After a loss, the next confirmation awaits all
// writers again.
func (d *data) recoverRepairs(losesEntries bool) {
	d.excuses = nil
	before := d.policies
	_ = before.forEach(func(p *Policy) error {
		if p.repair.size() == 0 {
			return nil
		}
		next := *p
		next.repair.Listings = nil
		if losesEntries {
			next.repair.Writers = nil
		}
		d.policies.usedBytes += next.size() - p.size()
		d.policies.byID.put(p.ID[:], &next)
		return nil
	})
}

// Repairs calls visit with the policies after an id that await a repair and pass the filter, until it returns false. It needs
// LevelRepairs.
func (m *Machine) Repairs(after api.ID, filter func(*Policy) bool, visit func(api.PolicyRepair) bool) error {
	d := m.frozenData()
	if d.holds.lossEpoch == 0 {
		return nil
	}
	for id, value := range d.policies.byID.iterateFrom(after[:]) {
		p := value.(*Policy)
		if bytes.Equal(id, after[:]) || !d.awaitsRepair(p) || !filter(p) {
			continue
		}
		inForce, err := p.Document()
		if err != nil {
			return err
		}
		if !visit(d.describeRepair(p, inForce)) {
			break
		}
	}
	return nil
}

func (d *data) describeRepair(p *Policy, inForce *govern.Document) api.PolicyRepair {
	out := api.PolicyRepair{
		ID:             p.ID,
		Name:           p.Name,
		Last:           p.Last,
		Closed:         d.isClosed(p),
		Unconfirmed:    !d.policyConfirmed(p),
		ConfirmedEpoch: p.repair.Confirmed,
		Threshold:      inForce.Approvers.Threshold,
		Needed:         uint64(d.repairQuorum(p, &inForce.Approvers).reopening),
	}
	approvers, writers := keyIDs(inForce.Approvers.Keys), keyIDs(writersOf(inForce))
	for i, text := range slices.Concat(inForce.Approvers.Keys, writersOf(inForce)) {
		id := govern.KeyID(text)
		l := p.repair.listingOf(id)
		key := api.RepairKey{
			Key:      text,
			Approver: slices.Contains(approvers, id),
			Writer:   slices.Contains(writers, id),
			Excused:  d.isExcused(p, id),
			Awaited:  slices.Contains(p.repair.Writers, id),
			Entry:    l.Entry,
			HasPart:  len(l.Part) > 0,
		}
		if out.Unconfirmed {
			key.Awaited = key.Writer && !d.isWriterDone(p, id)
		}
		if repeatsApprover := key.Approver && i >= len(approvers); !repeatsApprover {
			out.Keys = append(out.Keys, key)
		}
	}
	return out
}

// RepairPart returns the stored part with a hash, or nil. It is read only.
func (p *Policy) RepairPart(hash api.ID) []byte {
	for _, l := range p.repair.Listings {
		if l.Entry.Part == hash && len(l.Part) > 0 {
			return l.Part
		}
	}
	return nil
}

// AwaitedWriters returns the SHA-256 of the writers' keys for which the secrets of a confirmed policy wait. The list is read only.
func (p *Policy) AwaitedWriters() []api.ID { return p.repair.Writers }

// restoreRepair reads a policy's repair from a snapshot, and refuses one that Apply cannot produce.
func (p *Policy) restoreRepair(src *snapshotReader) error {
	r := &p.repair
	if err := src.readValue(maxRepairSize, r); err != nil {
		return err
	}
	r.Writers, r.Listings = orNil(r.Writers), orNil(r.Listings)
	r.WithheldNames = orNil(r.WithheldNames)
	valid := len(r.Writers) <= govern.MaxApprovers && len(r.Listings) <= maxRepairKeys && (len(r.Writers) == 0 || r.Confirmed > 0)
	seen := map[api.ID]bool{}
	for i := range r.Listings {
		l := &r.Listings[i]
		l.Part, l.Entry.WithoutWriters = orNil(l.Part), orNil(l.Entry.WithoutWriters)
		validPart := l.Part == nil || (len(l.Part) <= api.MaxRepairPart && sha256.Sum256(l.Part) == l.Entry.Part)
		validEntry := l.Entry.Policy == p.ID && l.Entry.Name == p.Name && len(l.Entry.WithoutWriters) <= govern.MaxApprovers
		valid = valid && validPart && validEntry && !seen[l.Key]
		seen[l.Key] = true
	}
	if !valid {
		return fmt.Errorf("policy %s: its repair is inconsistent", p.Name)
	}
	return nil
}

// restoreExcuses reads the excuses from a snapshot.
func (d *data) restoreExcuses(src *snapshotReader) error {
	if err := src.readValue(maxExcusesSize, &d.excuses); err != nil {
		return err
	}
	d.excuses = orNil(d.excuses)
	if uint64(len(d.excuses)) > min(maxExcuses, d.adminSequence) {
		return fmt.Errorf("%w: %d excuses", ErrFull, len(d.excuses))
	}
	for i, e := range d.excuses {
		if err := e.Check(); err != nil {
			return err
		}
		d.excuses[i] = withoutEmptyLists(e)
	}
	return nil
}
