package functions

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/persist"
)

// Deploy answers one sealed deployment of a project, as Call does. The code goes
// into force only if the project's owner signed it, for this runtime, under a
// sequence number above the one in force, and it loads. The first deployment makes
// the project's store.
func (h *Host) Deploy(ctx context.Context, id ProjectID, sealed []byte) ([]byte, error) {
	body, sealer, err := h.invocation.openRequest(ctx, wire.DeployInfo(h.cfg.Runtime, id), sealed)
	if err != nil {
		return nil, err
	}
	message, err := wire.ParseRequest[wire.DeployMessage](body)
	if err != nil {
		return h.refuseDeployment(sealer, wire.RefuseRequest(err, CodeBadBundle, "the sealed deployment is malformed"), message)
	}
	d, code := &message.Deployment, message.Code
	if refused := wire.VerifyDeployment(d, id, h.cfg.Runtime, code); refused != nil {
		return h.refuseDeployment(sealer, refused, message)
	}
	if refused := h.admits(ctx, d, id); refused != nil {
		return h.refuseDeployment(sealer, refused, message)
	}
	p, release, err := h.serving(ctx, id, h.cfg.MaxCalls)
	if err != nil {
		return nil, err
	}
	defer release()
	anew, refused := h.beginsAnew(ctx, &message)
	if refused != nil {
		return h.refuseDeployment(sealer, refused, message)
	}
	reply := p.deploy(ctx, &message, anew)
	h.metrics.deployed(reply.Code)
	return wire.SealReply(sealer, reply, message)
}

func (h *Host) refuseDeployment(sealer *mail.ReplySealer, refused *CallError, to wire.Request) ([]byte, error) {
	h.metrics.deployed(refused.Code)
	return wire.SealReply(sealer, wire.ReplyOf(refused), to)
}

// admits decides whether the owner may deploy here and whether there is room,
// before a line of the code is looked at.
func (h *Host) admits(ctx context.Context, d *Deployment, id ProjectID) *CallError {
	listed := func(k ed25519.PublicKey) bool { return k.Equal(d.Owner) }
	if !h.cfg.OpenToAnyOwner && !slices.ContainsFunc(h.cfg.Owners, listed) {
		return wire.Refuse(CodeOwnerNotAllowed, "this function host takes deployments of listed owners only; ask who runs it to list %x", []byte(d.Owner))
	}
	if s, err := ParseSettings(d.Settings); err == nil { // verify has read them
		if refused := h.allows(s.Limits); refused != nil {
			return refused
		}
	}
	room := h.disk.room
	if h.common != nil {
		room = func(id ProjectID) error { return h.common.room(ctx, id) }
	}
	if err := room(id); errors.Is(err, errProjects) {
		return wire.Refuse(CodeQuota, "%v; ask who runs this host for room", err)
	} else if err != nil {
		return (&project{host: h, id: id}).storeRefusal(err)
	}
	return nil
}

// deploy puts a verified deployment into force. With anew, it may begin a project that another host has.
func (p *project) deploy(ctx context.Context, m *wire.DeployMessage, anew bool) *wire.ReplyMessage {
	start, d, code, reader := time.Now(), &m.Deployment, m.Code, m.Revision()
	settings, err := ParseSettings(d.Settings)
	if err != nil {
		return wire.ReplyOf(wire.Refuse(CodeInternal, "%v", err)) // verify has read them
	}
	bundle := engine.Bundle{Code: code, Limits: p.host.engineLimits(settings.Limits), Lenient: reader < strictSince, ByCodePoint: reader < orderSince}
	program, free, err := p.host.load(ctx, bundle)
	took := time.Since(start)
	if errors.Is(err, errMemory) {
		return wire.ReplyOf(p.storeRefusal(err))
	}
	if err != nil {
		return wire.ReplyOf(p.engineRefusal(err))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.anew = anew || settings.Data == DataNone
	defer func() { p.anew = false }()
	last, _, err := p.newest(ctx, d, nil, false)
	if err == nil {
		last, err = p.install(ctx, d, code, arrival{reader, settings.Data == DataNone, anew})
	}
	if err != nil {
		free()
		p.closeUnloaded()
		if errors.Is(err, errBehind) {
			err = wire.Refuse(CodeStaleSequence, "another function host has the deployment with sequence %d; sign this one with a higher one", last)
		}
		if refused, ok := errors.AsType[*CallError](err); ok {
			reply := wire.ReplyOf(refused)
			reply.Sequence = last
			return reply
		}
		return wire.ReplyOf(p.storeRefusal(err))
	}
	p.current.retire()
	p.current = p.newDeployed(*d, program, free)
	p.keepImage(program, bundle, took)
	if err := p.announce(ctx, d); err != nil {
		p.host.cfg.Logger.Warn("announcing a deployment", "project", p.id.String(), "error", err)
		return wire.ReplyOf(wire.Refuse(CodeStorage, "the deployment is in force here. But the cluster did not take it down, and other function hosts may go on with the one before: deploy again"))
	}
	p.describe(ctx, p.host.cfg.Clock())
	if err := p.settleData(ctx); err != nil { // the first call goes on with it
		p.host.cfg.Logger.Warn("taking over a project's data", "project", p.id.String(), "error", err)
	}
	p.host.cfg.Logger.Info("deployed", "project", p.id.String(), "code_hash", d.CodeHash.String(), "sequence", d.Sequence)
	return &wire.ReplyMessage{Sequence: d.Sequence, Origins: p.current.origins}
}

// closeUnloaded closes a store that was opened for a deployment which failed, if
// no code is loaded: the next use opens it again and says why. No call can have it.
// The caller holds p.mu.
func (p *project) closeUnloaded() {
	if p.store == nil || p.current != nil {
		return
	}
	if err := p.store.Close(); err != nil {
		p.host.cfg.Logger.Warn("closing a store", "project", p.id.String(), "error", err)
	}
	p.host.budget.Release(p.bytes)
	p.store, p.bytes = nil, 0
}

// keyStrict holds the mark of the last deployment that is not lenient (see engine.Bundle). Earlier releases wrote none.
const keyStrict = "s/strict"

// strictSince is the revision of clients whose owners have tried their code with an engine that refuses what it does not know.
const strictSince = 7

// keyOrder is keyStrict for engine.Bundle.ByCodePoint, and orderSince the revision of clients whose owners have tried their code without it.
const (
	keyOrder   = "s/order"
	orderSince = 8
)

func strictMark(d *Deployment) []byte { return binary.BigEndian.AppendUint64(nil, d.Sequence) }

// putCode writes code in pieces that fit the store. The first release reads what is in
// one.
func putCode(tx *persist.Tx, code []byte) error {
	for key := range tx.Keys([]byte(keyCode)) {
		if err := tx.Delete(key); err != nil {
			return err
		}
	}
	for i := 0; i == 0 || len(code) > 0; i++ {
		n := min(len(code), persist.MaxValue)
		if err := tx.Put(codePiece(i), code[:n]); err != nil {
			return err
		}
		code = code[n:]
	}
	return nil
}

func getCode(tx *persist.Tx) (code []byte, err error) {
	for i := 0; ; i++ {
		piece, ok, err := tx.Get(codePiece(i))
		if err != nil || !ok {
			return code, err
		}
		code = append(code, piece...)
	}
}

func codePiece(i int) []byte {
	if i == 0 {
		return []byte(keyCode)
	}
	return fmt.Appendf(nil, "%s/%d", keyCode, i)
}

// arrival is how a deployment has come.
type arrival struct {
	reader uint64
	none   bool // it stores nothing
	anew   bool // by the owner's order
}

// beside decides whether the store is one of several that the project has, all of them without data.
func (a *arrival) beside(tx *persist.Tx, branch, first bool) (bool, error) {
	is, err := tx.Has([]byte(keyBeside))
	switch {
	case err != nil:
		return false, err
	case is && !a.none && !a.anew:
		return false, errElsewhere
	case is && !a.none:
		return false, tx.Delete([]byte(keyBeside))
	case !is && a.none && branch && first && !a.anew:
		return true, tx.Put([]byte(keyBeside), nil)
	}
	return is, nil
}

// install writes the deployment and its code in one transaction, if its sequence
// number is above the last one, which it returns. The caller holds p.mu.
func (p *project) install(ctx context.Context, d *Deployment, code []byte, as arrival) (last uint64, err error) {
	if err := p.open(ctx, true); err != nil {
		return 0, err
	}
	raw, err := wire.Codec.Marshal(d)
	if err != nil {
		return 0, err
	}
	store := p.store
	if err := finishDeletion(ctx, store); err != nil { // of another host
		return 0, err
	}
	reserved := int64(len(raw)+len(code)) + 6*entryBytes
	if err := p.host.reserve(ctx, reserved); err != nil {
		return 0, err
	}
	defer func() { p.host.budget.Release(p.settle(store, reserved)) }()
	var past, markKeys []byte
	if c := p.host.cards.read(p.id); c != nil && len(c.Past) > 0 {
		past, markKeys = c.Past, p.host.fileCards.oldMarkKeys()
	}
	beside := false
	_, err = p.update(ctx, store, func(tx *persist.Tx) error {
		if begun, err := deleting(tx); err != nil || begun {
			return cmp.Or(err, errDeleting)
		}
		if err := errors.Join(resume(tx, past), keepMarkKeys(tx, markKeys)); err != nil {
			return err
		}
		old, ok, err := tx.Get([]byte(keyDeployment))
		if err != nil {
			return err
		}
		if ok {
			before, err := wire.Decode[Deployment](old)
			if err != nil {
				return err
			}
			last = before.Sequence
			if refused := wire.CheckSuccessor(d, &before); refused != nil {
				return refused
			}
			if len(before.Owner) > 0 && before.CodeHash != d.CodeHash {
				if err := noteCode(tx, before.CodeHash); err != nil {
					return err
				}
			}
		}
		if beside, err = as.beside(tx, p.named != p.id, !ok); err != nil {
			return err
		}
		if as.reader >= strictSince {
			err = tx.Put([]byte(keyStrict), strictMark(d))
		}
		if as.reader >= orderSince {
			err = errors.Join(err, tx.Put([]byte(keyOrder), strictMark(d)))
		}
		return errors.Join(err, tx.Put([]byte(keyDeployment), raw), putCode(tx, code))
	})
	if err == nil {
		p.beside = beside
	}
	if p.host.stopped(err) {
		// The next use opens the store again and finds out what is in force.
		p.current.retire()
		p.host.budget.Release(p.bytes)
		p.store, p.current, p.bytes = nil, nil, 0
		err = errors.Join(err, store.Close())
	}
	return last, err
}
