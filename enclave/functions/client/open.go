package client

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api"
	kdsclient "github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/policy"
)

// Options say which project to call, and whom to trust with the arguments. Cluster, Deployment, Host, and Code or Runtime are required.
type Options struct {
	// Cluster is the path of the cluster file, which says which cluster to trust. The first node of a cluster writes it, and so
	// does 'claviger dev'.
	Cluster string
	// Deployment is the file deployment.json. 'claviger fn deploy' writes it, and the owner of the project gives it to callers.
	Deployment string
	// Host is the URL of the function host, which is not trusted.
	Host string

	// Code is the hash of the code that you trust, as 'claviger fn hash' prints it. The enclave runs no other code for you.
	Code string
	// Runtime is the constraint of the runtimes that you trust, such as POLICY:<id>. Only they can decrypt what you send.
	//
	// If you leave out Code or Runtime, it comes from Deployment. Set both if you do not trust the owner of the project. Then the
	// owner cannot read the logs of your calls either; see Target.TellOwner.
	Runtime string

	// Root is the root of trust of a simulated cluster. See sim.OpenWorld.
	Root attest.Root
}

// Project is a deployed project whose functions can be called. It is safe for concurrent use.
type Project struct {
	// Client makes the calls. It also offers logs, asynchronous calls, and further requirements in its Target.
	Client *Client
}

// Open reads the files, and asks the cluster for the public key of the trusted runtimes. It does not contact the function
// host. The Project follows rotations of that key; see Client.AskKey.
func Open(ctx context.Context, o Options) (*Project, error) {
	target, err := o.loadTarget()
	if err != nil {
		return nil, err
	}
	if o.Host == "" {
		return nil, fmt.Errorf("%w: Host is missing: set it to the URL of the function host", ErrConfig)
	}
	began := time.Now()
	key, err := o.fetchRuntimeKey(ctx, target.Runtime)
	if err != nil {
		return nil, err
	}
	if err := target.CheckEpoch(key.Epoch); err != nil {
		return nil, fmt.Errorf("functions: %w", err)
	}
	target.RuntimeKey = key.PublicKey
	target.KeyVersion = key.Version.Counter

	c := &Client{Endpoint: o.Host, Target: target}
	c.AskKey = func(ctx context.Context) (api.PublicKeyReply, error) { return o.fetchRuntimeKey(ctx, target.Runtime) }
	c.sharedState().keyCache.fetchedAt = began // the key is fresh, so the first call need not ask again
	return &Project{c}, nil
}

// fetchRuntimeKey asks the cluster for the runtime's public key. It keeps no connection open, because a Project is never closed.
func (o *Options) fetchRuntimeKey(ctx context.Context, runtime string) (api.PublicKeyReply, error) {
	cluster, err := kdsclient.Open(o.Cluster, kdsclient.Config{Root: o.Root})
	if err != nil {
		return api.PublicKeyReply{}, err
	}
	defer cluster.Close()
	request := KeyRequest(runtime)
	_, _ = rand.Read(request.Nonce[:]) // never fails
	key, err := cluster.PublicKey(ctx, request)
	if err != nil {
		return api.PublicKeyReply{}, fmt.Errorf("functions: asking the cluster for the runtime's key: %w", err)
	}
	return key, nil
}

// maxTargetFile is the largest size of a deployment file, in bytes.
const maxTargetFile = 16 << 10

// loadTarget reads the deployment file, and overrides its values with those that the caller has pinned.
func (o *Options) loadTarget() (target Target, err error) {
	raw, err := durable.ReadStart(o.Deployment, maxTargetFile+1) // one byte more, so that ParseTarget notices a file that is too large
	if err != nil {
		return target, fmt.Errorf("%w: Deployment: %w", ErrConfig, err)
	}
	target, err = ParseTarget(raw)
	if err != nil {
		return Target{}, fmt.Errorf("%s: %w", o.Deployment, err)
	}
	if o.Code == "" && o.Runtime == "" {
		return Target{}, fmt.Errorf(
			"%w: no trusted code is specified: set Code to the hash of the code that you have reviewed ('claviger fn hash' prints it), or Runtime to a constraint. %s specifies code %s and runtime %s",
			ErrConfig, o.Deployment, target.Code, target.Runtime)
	}

	if o.Code != "" {
		target.Code, err = ParseCodeHash(o.Code)
		if err != nil {
			return Target{}, fmt.Errorf("%w: Code: %w", ErrConfig, err)
		}
		target.Codes = nil // do not trust the other versions that the file lists
	}
	if o.Runtime != "" {
		c, err := policy.ParseConstraint(o.Runtime)
		if err != nil {
			return Target{}, fmt.Errorf("%w: Runtime: %w", ErrConfig, err)
		}
		target.Runtime = c.String()
	}
	if o.Code != "" && o.Runtime != "" { // the caller does not trust the owner
		target.TellOwner = false
	}
	return target, nil
}

// ParseTarget parses the content of deployment.json. The result does not include the runtime's key; see KeyRequest.
func ParseTarget(deployment []byte) (target Target, err error) {
	var file struct {
		Project   string   `json:"project_id"`
		Code      string   `json:"code_hash"`
		Runtime   string   `json:"runtime"`
		MinEpoch  uint64   `json:"min_epoch"`
		Data      string   `json:"data"`
		Continues []string `json:"continues"`
		Arguments int64    `json:"arguments"`
		Logs      string   `json:"logs"`
	}
	if len(deployment) > maxTargetFile {
		return target, fmt.Errorf("%w: a deployment file can have at most %d bytes", ErrTooLarge, maxTargetFile)
	}
	const fileVersion = 1
	if err := statefile.Read(deployment, fileVersion, &file); err != nil {
		return target, err
	}

	project, projectErr := ParseProjectID(file.Project)
	code, codeErr := ParseCodeHash(file.Code)
	runtime, runtimeErr := policy.ParseConstraint(file.Runtime)
	if err := errors.Join(projectErr, codeErr, runtimeErr); err != nil {
		return target, err
	}
	target = Target{
		Project:   project,
		Code:      code,
		Runtime:   runtime.String(),
		MinEpoch:  file.MinEpoch,
		Promise:   file.Data,
		Arguments: file.Arguments,
		TellOwner: file.Logs == LogsOwner,
	}
	for _, text := range file.Continues {
		var h CodeHash // the zero hash means the data that all code shares
		if text != DataProject {
			h, err = ParseCodeHash(text)
			if err != nil {
				return Target{}, fmt.Errorf("continues: %w", err)
			}
		}
		target.Codes = append(target.Codes, h)
	}
	return target, nil
}

// KeyRequest returns the request that asks a cluster for the public key that calls are encrypted to. Only runtimes that
// satisfy the constraint can obtain the private key.
func KeyRequest(runtime string) api.PublicKeyRequest {
	return api.PublicKeyRequest{
		Constraint: runtime,
		Name:       wire.KeyInvoke,
		Purpose:    "x25519",
		Version:    api.Version{Generation: api.FirstGeneration},
		Newest:     true, // the host accepts every enabled version
	}
}

// Call calls a function with its arguments, and decodes the return value into result, as encoding/json does. Pass a nil
// result to discard the value.
//
// The call runs at most once. After an error, OutcomeOf says whether it has taken effect, or that this is unknown. A refusal
// by the runtime and an exception of the function are returned as a *CallError.
func (p *Project) Call(ctx context.Context, function string, args []any, result any) error {
	raw := []byte("[]")
	if len(args) > 0 {
		var err error
		raw, err = json.Marshal(args)
		if err != nil {
			return wire.NotSent(fmt.Errorf("%w: the arguments of %s: %w", ErrFormat, function, err))
		}
	}
	r, err := p.Client.Call(ctx, function, raw)
	if err != nil || result == nil {
		return err
	}
	if err := json.Unmarshal(r.Value, result); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrResult, function, err)
	}
	return nil
}
