package client

import (
	"context"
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
	// Cluster is the file that says which cluster to believe. The first node of a cluster writes it, and so does 'claviger dev'.
	Cluster string
	// Deployment is the file deployment.json. 'claviger fn deploy' writes it, and the owner of the project gives it to callers.
	Deployment string
	// Host is the URL of the function host, which is not trusted.
	Host string

	// Code is the hash of the code that you trust, as 'claviger fn hash' prints it. The enclave runs no other code for you.
	Code string
	// Runtime is the constraint of the runtimes that you trust, such as POLICY:<id>. Only they can open what you send.
	//
	// If you leave out Code or Runtime, it comes from Deployment. Set both if you do not trust the owner of the project. Then the owner
	// cannot read the logs of your calls either; see Target.TellOwner.
	Runtime string

	// Root is the root of a simulated cluster's world. See sim.OpenWorld.
	Root attest.Root
}

// Project is a deployed project whose functions can be called. It is safe for concurrent use.
type Project struct {
	// Client makes the calls. It also offers logs, calls without waiting, and further demands in its Target.
	Client *Client
}

// Open reads the files, and asks the cluster for the key that only the trusted runtimes have. It does not ask the host.
// The Project follows rotations of that key; see Client.AskKey.
func Open(ctx context.Context, o Options) (*Project, error) {
	to, err := o.target()
	if err != nil {
		return nil, err
	}
	if o.Host == "" {
		return nil, fmt.Errorf("%w: Host is missing: set it to the URL of the function host", ErrConfig)
	}
	key, err := o.askKey(ctx, to.Runtime)
	if err != nil {
		return nil, err
	}
	to.RuntimeKey, to.KeyVersion = key.PublicKey, key.Version.Counter
	c := &Client{Endpoint: o.Host, Target: to, Once: true}
	c.AskKey = func(ctx context.Context) (api.PublicKeyReply, error) { return o.askKey(ctx, to.Runtime) }
	c.known().newest.at = time.Now()
	return &Project{c}, nil
}

// askKey keeps no connection, because a Project is never closed.
func (o *Options) askKey(ctx context.Context, runtime string) (api.PublicKeyReply, error) {
	cluster, err := kdsclient.Open(o.Cluster, kdsclient.Config{Root: o.Root})
	if err != nil {
		return api.PublicKeyReply{}, err
	}
	defer cluster.Close()
	key, err := cluster.PublicKey(ctx, KeyRequest(runtime))
	if err != nil {
		return api.PublicKeyReply{}, fmt.Errorf("functions: asking the cluster for the runtime's key: %w", err)
	}
	return key, nil
}

// maxTargetFile is the size of a deployment file, in bytes.
const maxTargetFile = 16 << 10

func (o *Options) target() (to Target, err error) {
	raw, err := durable.ReadStart(o.Deployment, maxTargetFile+1)
	if err != nil {
		return to, fmt.Errorf("%w: Deployment: %w", ErrConfig, err)
	}
	if to, err = ParseTarget(raw); err != nil {
		return Target{}, fmt.Errorf("%s: %w", o.Deployment, err)
	}
	if o.Code == "" && o.Runtime == "" {
		return Target{}, fmt.Errorf("%w: no trusted code is specified: set Code to the hash of the code that you have reviewed ('claviger fn hash' prints it), or Runtime to a constraint. %s specifies code %s and runtime %s",
			ErrConfig, o.Deployment, to.Code, to.Runtime)
	}
	if o.Code != "" {
		if to.Code, err = ParseCodeHash(o.Code); err != nil {
			return Target{}, fmt.Errorf("%w: Code: %w", ErrConfig, err)
		}
		to.Codes = nil // the file's word
	}
	if o.Runtime != "" {
		c, err := policy.ParseConstraint(o.Runtime)
		if err != nil {
			return Target{}, fmt.Errorf("%w: Runtime: %w", ErrConfig, err)
		}
		to.Runtime = c.String()
	}
	to.TellOwner = to.TellOwner && (o.Code == "" || o.Runtime == "")
	return to, nil
}

// ParseTarget reads the content of deployment.json. The target lacks the runtime's key; see KeyRequest.
func ParseTarget(deployment []byte) (to Target, err error) {
	var file struct {
		Project   string   `json:"project_id"`
		Code      string   `json:"code_hash"`
		Runtime   string   `json:"runtime"`
		Data      string   `json:"data"`
		Continues []string `json:"continues"`
		Arguments int64    `json:"arguments"`
		Logs      string   `json:"logs"`
	}
	if len(deployment) > maxTargetFile {
		return to, fmt.Errorf("%w: a deployment file can have at most %d bytes", ErrTooLarge, maxTargetFile)
	}
	if err := statefile.Read(deployment, 1, &file); err != nil {
		return to, err
	}
	project, bad := ParseProjectID(file.Project)
	code, wrong := ParseCodeHash(file.Code)
	runtime, unclear := policy.ParseConstraint(file.Runtime)
	if err := errors.Join(bad, wrong, unclear); err != nil {
		return to, err
	}
	to = Target{Project: project, Code: code, Runtime: runtime.String(), Promise: file.Data, Arguments: file.Arguments, TellOwner: file.Logs == LogsOwner}
	for _, text := range file.Continues {
		var h CodeHash // zero stands for the data that all code shares
		if text != DataProject {
			if h, err = ParseCodeHash(text); err != nil {
				return Target{}, fmt.Errorf("continues: %w", err)
			}
		}
		to.Codes = append(to.Codes, h)
	}
	return to, nil
}

// KeyRequest asks a cluster for the public key that calls are sealed to. Only runtimes that satisfy the constraint get its other half.
func KeyRequest(runtime string) api.PublicKeyRequest {
	return api.PublicKeyRequest{Constraint: runtime, Name: wire.KeyInvoke, Purpose: "x25519", Version: api.Version{Generation: api.FirstGeneration}}
}

// Call calls a function with its arguments, and decodes what it returns into result, as encoding/json does. A nil result is for functions
// that return nothing of interest.
//
// The call happens once or not at all, and OutcomeOf says which, or that this is unknown. A refusal of the runtime and an exception of
// the function are a *CallError.
func (p *Project) Call(ctx context.Context, function string, args []any, result any) error {
	raw := []byte("[]")
	if len(args) > 0 {
		var err error
		if raw, err = json.Marshal(args); err != nil {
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
