package functions

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/framing"
)

// A project with DataNone stores nothing, and so every function host can have it. Each keeps the code in a store of its own: all but
// the first in a branch, see elsewhere.go. Its functions get the same project key everywhere. So no host may run code that the owner
// has replaced: one register of the project holds which deployment is the newest.

const (
	keyBeside  = "s/beside"  // in the store of a host that has the project beside others
	keyReceipt = "s/receipt" // the common register's last word, for the day when the cluster has lost it
)

var (
	errNoData = errors.New("functions: the project stores nothing")
	errBehind = errors.New("functions: another function host has a later deployment of the project, or has deleted it")
	errCutOff = errors.New("functions: the cluster does not say whether the project's code has been replaced")
)

// lookAgain is how long a host relies on what the common register held.
const lookAgain = time.Minute

// everywhereOf is what the common register is named by, in place of the project's id.
func everywhereOf(id ProjectID) ProjectID {
	return sha256.Sum256(framing.Fields("claviger/functions/everywhere/v1", id[:]))
}

// newestDeployment is what the common register holds: a sequence number, and a hash of what was deployed under it.
type newestDeployment [32]byte

func newestOf(d *Deployment) (n newestDeployment) {
	hash := sha256.Sum256(framing.Fields("claviger/functions/everywhere/v1", d.CodeHash[:], d.Settings))
	binary.BigEndian.PutUint64(n[:], d.Sequence)
	copy(n[8:], hash[:])
	return n
}

func (n newestDeployment) sequence() uint64 { return binary.BigEndian.Uint64(n[:]) }

// same reports whether both deployed the same, under whatever number.
func (n newestDeployment) same(m newestDeployment) bool { return [24]byte(n[8:]) == [24]byte(m[8:]) }

// newest refuses a deployment that is older than what another host has: errBehind, with the number to exceed. With enter, the others
// learn of a newer one. It returns what the register has signed.
func (p *project) newest(ctx context.Context, d *Deployment, before []byte, enter bool) (last uint64, receipt []byte, err error) {
	if p.host.cfg.Registers == nil {
		return 0, nil, nil
	}
	r := p.host.cfg.Registers(everywhereOf(p.id))
	if r == nil {
		return 0, nil, nil
	}
	prover, proves := r.(persist.Prover)
	settings, _ := ParseSettings(d.Settings)
	is := newestOf(d)
	for {
		n, now, err := readNewest(ctx, r, before)
		if err != nil {
			return 0, nil, err
		}
		switch {
		case n == 0 && settings.Data != DataNone: // it is at one host
			return 0, nil, nil
		case n > 0 && !now.same(is) && now.sequence() >= d.Sequence:
			return now.sequence(), nil, errBehind
		case n > 0 && now.same(is) && now.sequence() >= d.Sequence, !enter:
			if proves {
				receipt = prover.Receipt()
			}
			return 0, receipt, nil
		}
		if err := r.Swap(ctx, n+1, is); err != nil && !errors.Is(err, persist.ErrConflict) {
			return 0, nil, fmt.Errorf("functions: announcing a deployment: %w", err)
		}
	}
}

// readNewest reads the common register. Before is its last receipt, if there is one.
func readNewest(ctx context.Context, r persist.Register, before []byte) (version uint64, now newestDeployment, err error) {
	version, now, err = r.Read(ctx)
	if prover, ok := r.(persist.Prover); ok && errors.Is(err, persist.ErrUnconfirmed) && len(before) > 0 && prover.Prove(ctx, before) == nil {
		version, now, err = r.Read(ctx)
	}
	if err != nil {
		return 0, newestDeployment{}, fmt.Errorf("functions: reading which deployment is the newest: %w", err)
	}
	return version, now, nil
}

// withdraw ends a deployment without data at all hosts, and any later one with it. Otherwise a host with an empty disk would take it again.
func (p *project) withdraw(ctx context.Context, tx *persist.Tx, d *Deployment) error {
	if p.host.cfg.Registers == nil {
		return nil
	}
	r := p.host.cfg.Registers(everywhereOf(p.id))
	before, _, err := tx.Get([]byte(keyReceipt))
	if r == nil || err != nil {
		return err
	}
	for {
		n, now, err := readNewest(ctx, r, before)
		if err != nil {
			return err
		}
		none := newestOf((&Deployment{Sequence: max(d.Sequence, now.sequence())})) // no code has the zero hash
		if now == none {
			return nil
		}
		if err := r.Swap(ctx, n+1, none); !errors.Is(err, persist.ErrConflict) {
			return err
		}
	}
}

// announce tells other hosts of a deployment that is in force here. The caller holds p.mu.
func (p *project) announce(ctx context.Context, d *Deployment) error {
	_, receipt, err := p.newest(ctx, d, nil, true)
	if err != nil || len(receipt) == 0 {
		return err
	}
	return p.store.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte(keyReceipt), receipt) })
}

// stillNewest looks now and then whether another host has a later deployment. Without an answer the code does not run: errCutOff. The
// caller holds p.mu.
func (p *project) stillNewest(ctx context.Context) error {
	d := p.current
	if d.settings.Data != DataNone {
		return nil
	}
	relies := lookAgain
	if errors.Is(d.doubt, errCutOff) { // calls are refused at once for a while, or each would wait in vain
		relies = pulse
	}
	if !errors.Is(d.doubt, errBehind) && time.Since(d.looked) >= relies {
		d.doubt, d.looked = p.lookForNewer(ctx, &d.Deployment), time.Now()
	}
	return d.doubt
}

// lookForNewer returns errBehind, errCutOff or nil. The answer is for all calls, so it does not end with the one that asks. The caller holds p.mu.
func (p *project) lookForNewer(ctx context.Context, d *Deployment) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lookTime)
	defer cancel()
	var receipt []byte
	_ = p.store.View(ctx, func(tx *persist.Tx) (err error) { // a store that has stopped is no reason to refuse calls that need none
		receipt, _, err = tx.Get([]byte(keyReceipt))
		return err
	})
	_, _, err := p.newest(ctx, d, receipt, false)
	if err == nil || errors.Is(err, errBehind) {
		return err
	}
	p.host.cfg.Logger.Warn("calls of a project without data are refused as busy until the cluster answers", "project", p.id.String(), "error", err)
	return errCutOff
}

// harmless reports whether a call leaves no trace but its answer. Then every host may take it, for whatever host's session it was made:
// who delivers it again gets another answer for the same caller.
func (d *deployed) harmless() bool { return d.settings.Data == DataNone && len(d.settings.Fetch) == 0 }

// wishes is what a call for another host's session has tried, and a harmless deployment does not have.
type wishes struct{ kv, fetch atomic.Bool }

type wishesKey struct{}

// wishesOf returns those of the call that ctx belongs to.
func wishesOf(ctx context.Context) *wishes {
	if w, ok := ctx.Value(wishesKey{}).(*wishes); ok {
		return w
	}
	return new(wishes)
}

// callForOther is call for another host's session. That host may have the same code with other settings, such as data, and may run the call. So
// an answer that comes from the settings here leaves the outcome open. A caller who relies on DataNone is refused by every host with data.
func (p *project) callForOther(ctx context.Context, function string, code CodeHash, message wire.CallMessage) (*wire.ReplyMessage, engine.Usage) {
	var w wishes
	reply, usage := p.call(context.WithValue(ctx, wishesKey{}, &w), function, code, message, true)
	ofCode := !w.kv.Load() && (reply.Code == "" || reply.Code == CodeScript || reply.Code == CodeFunctionNotFound)
	switch {
	case w.fetch.Load():
		return wire.ReplyOf(wire.Untaken(wire.Refuse(CodeScript, "the project's settings here allow no fetch"))), usage
	case ofCode, message.Promise == DataNone, reply.Code == CodeStaleSession:
		return reply, usage
	}
	refused := &CallError{Code: reply.Code, Message: reply.Message}
	copy(refused.InForce[:], reply.InForce)
	return wire.ReplyOf(wire.Untaken(refused)), usage
}
