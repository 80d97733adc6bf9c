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

// moverCode is the script that migrates a project between hosts whose release cannot do that itself. It replaces the
// project's code on both hosts during the migration, and remains on the old one afterwards. Because it can export all
// of the project's data, each of its functions requires a secret token, which newMover prepends to the code. The hosts
// cannot read the token, because they see only the hash of the code.
//
//go:embed mover.js
var moverCode []byte

// The script is deployed in one of three roles. Each role has its own token, and therefore its own code hash, which
// only the owner can compute. So the deployed hash shows a later run how far the migration has come, and proves that no
// other code has been deployed since.
const (
	roleKeeper   = "keeper"    // at the old host, while a migration is begun or aborted
	roleSender   = "sender"    // at the old host, once the migration has begun
	roleReceiver = "receiver " // at the new host; the migration's ID is appended
)

// mover is a client for the script in one role at one host.
type mover struct {
	*client.Client
	migration *migration
	token     string
	code      []byte
}

// newMover returns a client for the script in the given role. It changes nothing at the host; install deploys the script.
func (m *scriptMigration) newMover(ctx context.Context, host, runtime, role string) (*mover, error) {
	c, err := m.connect(ctx, host, runtime)
	if err != nil {
		return nil, err
	}
	v := &mover{Client: c, migration: m.migration}

	// The token depends on the runtime's key. So a compromised runtime build learns no token that is valid for another
	// runtime, or after a key rotation.
	info := framing.Fields("claviger/fn/mover/v1", c.Target.Project[:], c.Target.RuntimeKey, []byte(role))
	token, err := hkdf.Key(sha256.New, m.owner.Seed(), nil, string(info), 32)
	v.token = hex.EncodeToString(token)
	v.code = fmt.Appendf(nil, "const owner = '%s';\n%s", v.token, moverCode)
	v.Target.Code = client.HashCode(v.code)
	return v, err
}

// runRequest runs one request under the command's timeout, and adds the host's URL to an error.
func (v *mover) runRequest(ctx context.Context, host string, request func(context.Context) error) error {
	if err := v.migration.withTimeout(ctx, request); err != nil {
		return fmt.Errorf("%s: %w", redact.URL(host), err)
	}
	return nil
}

// neverAnew is the value of anewSequence that makes install fail if the project's data is on another host.
const neverAnew = 0

// install deploys the script in place of the project's code, and returns its sequence number. If the project's data is
// on another host, install starts the project anew on this host, under the number anewSequence. With neverAnew, it fails
// instead.
func (v *mover) install(ctx context.Context, anewSequence uint64) (sequence uint64, err error) {
	owner := v.migration.owner
	project := v.migration.project.Project
	err = v.runRequest(ctx, v.Endpoint, func(ctx context.Context) error {
		answer, err := deployNext(ctx, v.Client, owner, project, v.code, nextSequence, client.Settings{})
		if errors.Is(err, client.ErrElsewhere) && anewSequence > 0 {
			answer, err = v.DeployAnew(ctx, owner, project, v.code, anewSequence, client.Settings{})
		}
		sequence = answer.Sequence
		return err
	})
	return sequence, err
}

// tryDeploy checks whether the host could run the given code, without replacing the deployed code, and returns the
// current sequence number. The host must already have the project. tryDeploy sends a deployment with sequence number 1:
// the host loads the code first, and then rejects the number as stale.
func (v *mover) tryDeploy(ctx context.Context, code []byte, settings client.Settings) (sequence uint64, err error) {
	err = v.runRequest(ctx, v.Endpoint, func(ctx context.Context) error {
		answer, err := v.DeployWith(ctx, v.migration.owner, v.migration.project.Project, code, 1, settings)
		sequence = answer.Sequence
		if errors.Is(err, client.ErrStaleSequence) {
			return nil
		}
		return err
	})
	return sequence, err
}

// checkDataIsShared checks that the host runs the project with 'data: project'. Otherwise the data is bound to the
// deployed code, and the script would find none of it.
//
// It makes a call that demands 'data: code', and expects the runtime to refuse it with a message that names the actual
// setting. No code runs: the runtime checks that demand before it looks up the function, and the function's name is
// random.
func (v *mover) checkDataIsShared(ctx context.Context) error {
	probe := client.Client{Endpoint: v.Endpoint, HTTP: v.HTTP, Target: v.Target, Once: true, AskKey: v.AskKey}
	probe.Target.Promise = client.DataCode
	for {
		err := v.runRequest(ctx, v.Endpoint, func(ctx context.Context) error {
			_, err := probe.Call(ctx, "claviger_"+rand.Text(), []byte("[]"))
			return err
		})
		refused, isCallError := errors.AsType[*client.CallError](err)
		switch {
		case errors.Is(err, client.ErrOutdated): // the runtime is too old to bind data to code
			return nil
		case !isCallError || !runsOtherCode(err): // the failure says nothing about the deployed code
			return err
		case refused.Code == client.CodeHashMismatch && probe.Target.Code == v.Target.Code: // the first attempt, which pins the script's hash
			probe.Target.Code = refused.InForce // try again with the hash of the deployed code
		case refused.Code == client.CodePromise && strings.HasSuffix(refused.Message, "data: "+client.DataProject):
			return nil
		default:
			return fmt.Errorf("the --from host does not confirm that the project has 'data: project', and other data cannot be migrated: %w", err)
		}
	}
}

// callMover calls a function of the script with the token and args, and decodes its result.
func callMover[T any](ctx context.Context, v *mover, function string, args ...any) (result T, err error) {
	raw, err := json.Marshal(append([]any{v.token}, args...))
	if err != nil {
		return result, err
	}
	err = v.runRequest(ctx, v.Endpoint, func(ctx context.Context) error {
		r, err := v.Call(ctx, function, raw)
		if err != nil || len(r.Value) == 0 {
			return err
		}
		return json.Unmarshal(r.Value, &result)
	})
	return result, err
}

// isProjectMissing reports whether a call failed because the host does not have the project.
func isProjectMissing(err error) bool {
	return errors.Is(err, client.ErrProjectNotFound) || errors.Is(err, client.ErrElsewhere)
}

// runsOtherCode reports whether a call has failed because the host has the project with other code, or with code that
// does not load. Every refusal by the runtime counts as such, except the transient ones and that of a missing project.
func runsOtherCode(err error) bool {
	for _, transient := range []error{client.ErrBusy, client.ErrStorage, client.ErrRate, client.ErrStaleSession, engine.ErrDeadline} {
		if errors.Is(err, transient) {
			return false
		}
	}
	_, refused := errors.AsType[*client.CallError](err)
	return refused && !isProjectMissing(err)
}
