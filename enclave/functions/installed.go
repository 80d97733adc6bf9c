package functions

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// installed is what a project's store says of its deployment. One look at the store reads all of it: where hosts share a database, each look is a
// question to the cluster.
type installed struct {
	deployment, code               []byte
	strict, order, former, receipt []byte // see the keys that they are under
	adopted, beside, deleting      bool
}

// readInstalled refuses half a copy, which a host could put in the store's place.
func readInstalled(ctx context.Context, store *persist.Map) (is installed, err error) {
	err = store.View(ctx, func(tx *persist.Tx) error {
		half := false
		for _, mark := range []struct {
			key string
			is  *bool
		}{{keyHalf, &half}, {keyDeleted, &is.deleting}, {keyAdopted, &is.adopted}, {keyBeside, &is.beside}} {
			if *mark.is, err = tx.Has([]byte(mark.key)); err != nil {
				return err
			}
		}
		if half {
			return errHalf
		}
		for _, entry := range []struct {
			key   string
			value *[]byte
		}{{keyDeployment, &is.deployment}, {keyStrict, &is.strict}, {keyOrder, &is.order}, {keyFormer, &is.former}, {keyReceipt, &is.receipt}} {
			if *entry.value, _, err = tx.Get([]byte(entry.key)); err != nil {
				return err
			}
		}
		is.code, err = getCode(tx)
		return err
	})
	return is, err
}

// errLoad: what is deployed does not load, for what its code is or for limits that
// were lowered. The owner can deploy again.
var errLoad = errors.New("functions: loading the stored deployment")

// load verifies the stored deployment and loads its code; nil when
// nothing is deployed.
func (p *project) load(ctx context.Context, is installed) (*deployed, error) {
	if is.deployment == nil || is.code == nil { // without code it was deleted
		return nil, nil
	}
	d, err := wire.Decode[Deployment](is.deployment)
	if err != nil {
		return nil, fmt.Errorf("functions: the stored deployment: %w", err)
	}
	runtime := p.host.cfg.Runtime
	if len(is.former) > 0 && d.Runtime == string(is.former) { // it was in force when the project was handed over
		runtime = d.Runtime
	}
	if refused := wire.VerifyDeployment(&d, p.id, runtime, is.code); refused != nil {
		return nil, fmt.Errorf("functions: the stored deployment: %w", refused)
	}
	settings, err := ParseSettings(d.Settings)
	if err != nil {
		return nil, fmt.Errorf("functions: the stored deployment: %w", err)
	}
	if settings.Data == DataNone {
		if _, _, err := p.newest(ctx, &d, is.receipt, true); err != nil {
			return nil, err
		}
	}
	program, free, err := p.loadStored(ctx, engine.Bundle{
		Code: is.code, Limits: p.host.engineLimits(settings.Limits),
		Lenient: !bytes.Equal(is.strict, strictMark(&d)), ByCodePoint: !bytes.Equal(is.order, strictMark(&d)),
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errLoad, err)
	}
	in := p.newDeployed(d, program, free)
	in.adopted = is.adopted
	return in, nil
}
