package fn

import (
	"context"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	_ "embed"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/redact"
)

// moverCode is for hosts of releases that move no projects. It runs on both hosts in place of the project's code while its data is on the way, and stays at the old one. It hands out
// everything, so it begins with a token that its functions ask for. The hosts see the hash of the code, and not the code.
//
//go:embed mover.js
var moverCode []byte

// Each role has a code hash of its own, which only the owner can compute. So the code in force tells a later run how far a move is,
// and that nobody has deployed since.
const (
	roleKeeper   = "keeper"    // at the old host, while a move begins or is given up
	roleSender   = "sender"    // at the old host, from then on
	roleReceiver = "receiver " // at the new host; the move's id follows
)

// mover is moverCode in one role at one host.
type mover struct {
	*client.Client
	move  *move
	token string
	code  []byte
}

// mover changes nothing at the host.
func (m *move) mover(ctx context.Context, host, runtime, role string) (*mover, error) {
	c, err := m.connect(ctx, host, runtime)
	if err != nil {
		return nil, err
	}
	v, id := &mover{Client: c, move: m}, c.Target.Project
	// A broken build must not learn the token of another runtime, or of the time after a rotation.
	token, err := hkdf.Key(sha256.New, m.owner.Seed(), nil, string(framing.Fields("claviger/fn/mover/v1", id[:], v.Target.RuntimeKey, []byte(role))), 32)
	v.token = hex.EncodeToString(token)
	v.code = fmt.Appendf(nil, "const owner = '%s';\n%s", v.token, moverCode)
	v.Target.Code = client.HashCode(v.code)
	return v, err
}

// step gives one request its time, and names the host in an error.
func (v *mover) step(ctx context.Context, host string, request func(context.Context) error) error {
	if err := v.move.in(ctx, request); err != nil {
		return fmt.Errorf("%s: %w", redact.URL(host), err)
	}
	return nil
}

// install puts the mover in place of the project's code, and returns its sequence number. If another host has the project, the mover
// begins it here under the number anew. Zero forbids that.
func (v *mover) install(ctx context.Context, anew uint64) (sequence uint64, err error) {
	owner, project := v.move.owner, v.move.project.Project
	err = v.step(ctx, v.Endpoint, func(ctx context.Context) error {
		answer, err := deployNext(ctx, v.Client, owner, project, v.code, 0, client.Settings{})
		if errors.Is(err, client.ErrElsewhere) && anew > 0 {
			answer, err = v.DeployAnew(ctx, owner, project, v.code, anew, client.Settings{})
		}
		sequence = answer.Sequence
		return err
	})
	return sequence, err
}

// try asks a host that has the project whether it could run other code, and returns the sequence number in force. A host loads code
// before it compares numbers, and the number 1 never replaces anything.
func (v *mover) try(ctx context.Context, code []byte, settings client.Settings) (sequence uint64, err error) {
	err = v.step(ctx, v.Endpoint, func(ctx context.Context) error {
		answer, err := v.DeployWith(ctx, v.move.owner, v.move.project.Project, code, 1, settings)
		if sequence = answer.Sequence; errors.Is(err, client.ErrStaleSequence) {
			return nil
		}
		return err
	})
	return sequence, err
}

// refuseOwnData asks the host whether the data belongs to the code in force alone. The mover would find none of it. A runtime checks a caller's
// promise before it looks for the function, and the name here is none that code exports.
func (v *mover) refuseOwnData(ctx context.Context) error {
	probe := client.Client{Endpoint: v.Endpoint, HTTP: v.HTTP, Target: v.Target, Once: true, AskKey: v.AskKey}
	probe.Target.Promise = client.DataCode
	for {
		err := v.step(ctx, v.Endpoint, func(ctx context.Context) error {
			_, err := probe.Call(ctx, "claviger_"+rand.Text(), []byte("[]"))
			return err
		})
		refused, ok := errors.AsType[*client.CallError](err)
		switch {
		case errors.Is(err, client.ErrOutdated): // it knows no promises
			return nil
		case !ok || !runsOtherCode(err):
			return err
		case refused.Code == client.CodeHashMismatch && probe.Target.Code == v.Target.Code:
			probe.Target.Code = refused.InForce
		case refused.Code == client.CodePromise && strings.HasSuffix(refused.Message, "data: "+client.DataProject):
			return nil
		default:
			return fmt.Errorf("the --from host does not confirm that the project has 'data: project', and other data cannot be migrated: %w", err)
		}
	}
}

// call calls the mover and reads its result.
func call[T any](ctx context.Context, v *mover, function string, args ...any) (result T, err error) {
	raw, err := json.Marshal(append([]any{v.token}, args...))
	if err != nil {
		return result, err
	}
	err = v.step(ctx, v.Endpoint, func(ctx context.Context) error {
		r, err := v.Call(ctx, function, raw)
		if err != nil || len(r.Value) == 0 {
			return err
		}
		return json.Unmarshal(r.Value, &result)
	})
	return result, err
}

// lacksProject reports whether a call has failed because the host does not have the project.
func lacksProject(err error) bool {
	return errors.Is(err, client.ErrProjectNotFound) || errors.Is(err, client.ErrElsewhere)
}

// runsOtherCode reports whether a call has failed because the host has the project with other code, or with code that does not load.
func runsOtherCode(err error) bool {
	for _, passing := range []error{client.ErrBusy, client.ErrStorage, client.ErrRate, client.ErrStaleSession, engine.ErrDeadline} {
		if errors.Is(err, passing) {
			return false
		}
	}
	_, refused := errors.AsType[*client.CallError](err)
	return refused && !lacksProject(err)
}
