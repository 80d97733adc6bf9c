package functions

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// A call that its caller does not wait for is a job in the project's store until it has ended. Its result takes its place
// in the transaction that has its changes: whatever crashes, they happen together and once. What the function did outside,
// with fetch, may happen again.
const (
	prefixJob    = "j/" // then when it is due and the invocation's id
	prefixArgs   = "a/" // then the invocation's id: the arguments, in pieces
	prefixResult = "d/" // then the invocation's id: the reply, in pieces, which expire

	resultsKept = 24 * time.Hour
	maxJobs     = 1000 // of a project
	retryAfter  = 30 * time.Second
)

// job is a call that has not ended. The code that its caller pinned has to be in force when it runs.
type job struct {
	Function  string     `cbor:"1,keyasint"`
	Code      CodeHash   `cbor:"2,keyasint"`
	Accepted  int64      `cbor:"3,keyasint"` // Unix milliseconds
	Promise   string     `cbor:"4,keyasint,omitempty"`
	Trusted   []CodeHash `cbor:"5,keyasint,omitempty"`
	Caller    string     `cbor:"6,keyasint,omitempty"`
	TellOwner bool       `cbor:"7,keyasint,omitempty"`
	Schedule  string     `cbor:"8,keyasint,omitempty"`  // instead of a caller
	Due       int64      `cbor:"9,keyasint,omitempty"`  // if that is later: it has been tried
	Host      []byte     `cbor:"10,keyasint,omitempty"` // that runs it, where there are several

	id   Invocation
	args []byte
}

func (j *job) key() []byte {
	key := binary.BigEndian.AppendUint64([]byte(prefixJob), uint64(max(0, j.Accepted, j.Due)))
	return append(key, j.id[:]...)
}

func (j *job) argsKey() string       { return prefixArgs + string(j.id[:]) }
func resultKey(id Invocation) string { return prefixResult + string(id[:]) }

// put enters the job behind those that wait.
func (j *job) put(tx *persist.Tx) error {
	raw, err := wire.Codec.Marshal(j)
	if err != nil {
		return err
	}
	if err := tx.Put(j.key(), raw); err != nil {
		return err
	}
	return putPieces(tx, j.argsKey(), j.args)
}

// delete forgets the job.
func (j *job) delete(tx *persist.Tx) error {
	if err := tx.Delete(j.key()); err != nil {
		return err
	}
	return deletePieces(tx, j.argsKey())
}

// accept keeps a call for later, if it does not have it already: a client starts it again when the runtime was started again. What it answers
// is durable.
func (p *project) accept(ctx context.Context, store *persist.Map, current *deployed, j *job) *wire.ReplyMessage {
	reserved := int64(len(j.args)+len(j.Function)+len(j.Trusted)*len(CodeHash{})) + 512
	if err := p.host.reserve(ctx, reserved); err != nil {
		return wire.ReplyOf(p.storeRefusal(err))
	}
	state, err := p.update(ctx, store, func(tx *persist.Tx) error {
		if err := current.inForce(tx); err != nil {
			return err
		}
		for range tx.Keys([]byte(resultKey(j.id))) {
			return nil
		}
		waiting := 0
		for key := range tx.Keys([]byte(prefixJob)) {
			if bytes.HasSuffix(key, j.id[:]) {
				return nil
			}
			waiting++
		}
		if waiting >= maxJobs {
			return errJobs
		}
		return j.put(tx)
	})
	marked := err != nil || p.host.common == nil || p.host.common.works(ctx, p.id)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.host.budget.Release(p.settle(store, reserved))
	if errors.Is(err, persist.ErrOutcome) { // the call may be in the store
		p.host.worker.aside(func(ctx context.Context) { p.host.lookForJobs(ctx, p.id) })
	}
	if err != nil {
		return wire.ReplyOf(p.storeRefusal(err))
	}
	if p.store == store && (!p.works || !marked || p.plan.Due != 0) {
		p.describe(ctx, time.Time{})
	}
	p.host.worker.wake(p.id)
	return &wire.ReplyMessage{State: p.host.marks.seal(p.id, state)}
}

// lookForJobs has the worker look at a project as soon as its store answers again. The card then tells other hosts, too.
func (h *Host) lookForJobs(ctx context.Context, id ProjectID) {
	describe := func(p *project) error {
		err := p.store.View(ctx, func(*persist.Tx) error { return nil })
		if err == nil {
			p.describe(ctx, time.Time{})
		}
		return err
	}
	for try := 0; try < missedOver && wait(ctx, pulse) == nil; try++ {
		if h.withStore(ctx, id, describe) == nil {
			break
		}
	}
	h.worker.wake(id)
}

// result answers with the reply to an earlier call.
func (p *project) result(ctx context.Context, store *persist.Map, id Invocation) *wire.ReplyMessage {
	var raw []byte
	waits, beside := false, false
	var now stateID
	err := store.View(ctx, func(tx *persist.Tx) (err error) {
		if now, err = p.look(tx); err != nil {
			return err
		}
		for key := range tx.Keys([]byte(prefixJob)) {
			waits = waits || bytes.HasSuffix(key, id[:])
		}
		if beside, err = tx.Has([]byte(keyBeside)); err != nil {
			return err
		}
		raw, err = getPieces(tx, resultKey(id))
		return err
	})
	switch {
	case err != nil:
		return wire.ReplyOf(p.storeRefusal(err))
	case raw != nil:
		reply, err := wire.DecodeOpen[wire.ReplyMessage](raw)
		if err != nil {
			return wire.ReplyOf(p.storeRefusal(err))
		}
		reply.State = p.host.marks.seal(p.id, now)
		return &reply
	case waits:
		return wire.ReplyOf(wire.Refuse(CodePending, "the call has not ended; ask again"))
	case beside:
		return wire.ReplyOf(wire.Refuse(CodeElsewhere, "this function host has the project without data; only the one with its data knows the call"))
	}
	return wire.ReplyOf(wire.Refuse(CodeNoInvocation, "the runtime has no result of this call: it has not arrived, or ended more than %v ago", resultsKept))
}

// nextJob returns the job that has waited for longest, of those that are for this Host; nil if there is none.
func nextJob(ctx context.Context, store *persist.Map, here func(*job) bool) (j *job, err error) {
	err = store.View(ctx, func(tx *persist.Tx) error {
		for key := range tx.Keys([]byte(prefixJob)) {
			raw, _, err := tx.Get(key)
			if err != nil {
				return err
			}
			found, err := wire.DecodeOpen[job](raw)
			if err != nil {
				return err
			}
			if !here(&found) {
				continue
			}
			j = &found
			copy(j.id[:], key[len(key)-wire.IDSize:])
			j.args, err = getPieces(tx, j.argsKey())
			return err
		}
		return nil
	})
	return j, err
}

// errTaken: another host has the job, or it has ended.
var errTaken = errors.New("functions: another host has taken the call")

// here decides which jobs this Host runs: its own, and with others those of hosts that are gone.
func (h *Host) here(others bool) func(*job) bool {
	return func(j *job) bool {
		return h.common == nil || bytes.Equal(j.Host, h.common.me[:]) || others && !h.common.alive(j.Host)
	}
}

// takeOver makes a job of another host this one's.
func (p *project) takeOver(ctx context.Context, store *persist.Map, j *job) error {
	if p.host.common == nil || bytes.Equal(j.Host, p.host.common.me[:]) {
		return nil
	}
	return store.Update(ctx, func(tx *persist.Tx) error {
		raw, there, err := tx.Get(j.key())
		if err != nil {
			return err
		}
		now, err := wire.DecodeOpen[job](raw)
		if !there || err != nil || !bytes.Equal(now.Host, j.Host) {
			return errTaken
		}
		now.Host = p.host.common.me[:]
		if raw, err = wire.Codec.Marshal(&now); err != nil {
			return err
		}
		return tx.Put(j.key(), raw)
	})
}

// runJob runs one job and reports whether the next may run: this one has ended, or is put off.
func (p *project) runJob(ctx context.Context, store *persist.Map, current *deployed, j *job) (next bool) {
	start := time.Now()
	end := func(tx *persist.Tx, reply *wire.ReplyMessage) error { return p.endJob(tx, j, reply, time.Since(start)) }
	var reply *wire.ReplyMessage
	var usage engine.Usage
	if refused := current.serves(j.Code, &wire.CallMessage{Promise: j.Promise, Trusted: j.Trusted}); refused != nil {
		reply = wire.ReplyOf(refused)
	} else if !p.enter(ctx) {
		return false
	} else {
		ctx, ended := p.host.lately.begin(ctx, p.id, "")
		defer ended()
		reply, usage = p.run(ctx, store, current, task{function: j.Function, args: j.args, caller: engine.Caller{Name: j.Caller, Schedule: j.Schedule}}, end)
		p.host.account(p.id, j.Code, reply.Code, time.Since(start), usage)
		if reply.Code == "" {
			return true
		}
	}
	if ctx.Err() != nil {
		return false
	}
	now := p.host.cfg.Clock()
	_, err := p.update(ctx, store, func(tx *persist.Tx) error {
		if there, err := tx.Has(j.key()); err != nil || !there { // the project was deleted, and this call with it
			return err
		}
		if !passing[reply.Code] || now.Sub(time.UnixMilli(j.Accepted)) > resultsKept {
			return end(tx, reply)
		}
		if err := j.delete(tx); err != nil {
			return err
		}
		later := *j // this may run again
		later.Due = now.Add(retryAfter).UnixMilli()
		return later.put(tx)
	})
	if err != nil {
		p.host.cfg.Logger.Warn("keeping a call's result", "project", p.id.String(), "error", err)
	}
	return err == nil
}

// passing are the refusals for which a job is tried again: the machine's troubles, not the function's.
var passing = map[Code]bool{CodeBusy: true, CodeInternal: true, CodeStorage: true}

// endJob puts what came of a job in its place.
func (p *project) endJob(tx *persist.Tx, j *job, reply *wire.ReplyMessage, took time.Duration) error {
	if there, err := tx.Has(j.key()); err != nil || !there { // others may have taken this host for gone
		return errors.Join(errTaken, err)
	}
	if err := j.delete(tx); err != nil {
		return err
	}
	now := p.host.cfg.Clock()
	if j.Schedule != "" || j.TellOwner {
		if err := putLog(tx, []LogEntry{entryOf(j.Function, j.Code, reply, now, took, engine.Caller{Name: j.Caller, Schedule: j.Schedule})}); err != nil {
			return err
		}
	}
	if j.Schedule != "" {
		return nil
	}
	raw, err := wire.Codec.Marshal(reply)
	if err != nil {
		return err
	}
	if err := putPieces(tx, resultKey(j.id), raw); err != nil {
		return err
	}
	for key, piece := range tx.Prefix([]byte(resultKey(j.id))) {
		if err := setExpiry(tx, key, piece, now.Add(resultsKept)); err != nil {
			return err
		}
	}
	return nil
}
