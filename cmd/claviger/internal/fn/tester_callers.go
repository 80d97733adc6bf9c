package fn

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/claviger/claviger/enclave/functions/client"
)

// testedProject is a local deployment that accepts anonymous calls, and calls as one of the callers in project.yaml.
//
// A runtime names callers only if the deployment lists them, and then it refuses anonymous calls. So testedProject deploys the
// same code again, with or without that list, whenever a call needs the other form. The project keeps its data.
type testedProject struct {
	anonymous *client.Client
	named     map[string]*client.Client
	redeploy  func(ctx context.Context, listCallers bool) error

	mu           sync.RWMutex // held during each call, and exclusively for redeploy
	listsCallers bool
}

// deployForTests deploys code as a new project. Each caller gets a temporary key, and keeps its list of functions. Its rate limits
// and expiry are dropped, because a test must not depend on the clock.
func (r *localRuntime) deployForTests(ctx context.Context, project string, code []byte, settings client.Settings) (*testedProject, error) {
	anonymous, err := r.deploy(ctx, project, code, settings)
	if err != nil {
		return nil, err
	}
	p := &testedProject{anonymous: anonymous, named: map[string]*client.Client{}}
	var callers []client.Caller
	for _, listed := range settings.Callers {
		c := anonymous.Share()
		c.Target.Key = make([]byte, client.CallerKeySize)
		if _, err := rand.Read(c.Target.Key); err != nil {
			return nil, err
		}
		p.named[listed.Name] = c
		callers = append(callers, client.Caller{Name: listed.Name, Key: client.HashCallerKey(c.Target.Key), Functions: listed.Functions})
	}

	sequence := uint64(firstSequence)
	p.redeploy = func(ctx context.Context, listCallers bool) error {
		next := localSettings(settings)
		if listCallers {
			next.Callers = callers
		}
		sequence++
		_, err := anonymous.DeployWith(ctx, r.owner, project, code, sequence, next)
		return err
	}
	return p, nil
}

// call calls a function as the named caller, or anonymously if caller is empty.
func (p *testedProject) call(ctx context.Context, caller, function string, args []byte) (client.Result, error) {
	c, err := p.clientOf(caller)
	if err != nil {
		return client.Result{}, err
	}
	needsList := caller != ""

	p.mu.RLock()
	if p.listsCallers == needsList {
		defer p.mu.RUnlock()
		return c.Call(ctx, function, args)
	}
	p.mu.RUnlock()

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.listsCallers != needsList { // another call may have deployed meanwhile
		// A cancelled deployment would leave it unknown which form is in force.
		if err := p.redeploy(context.WithoutCancel(ctx), needsList); err != nil {
			return client.Result{}, err
		}
		p.listsCallers = needsList
	}
	return c.Call(ctx, function, args)
}

func (p *testedProject) clientOf(caller string) (*client.Client, error) {
	if caller == "" {
		return p.anonymous, nil
	}
	if c, ok := p.named[caller]; ok {
		return c, nil
	}
	listed := "no callers"
	if len(p.named) > 0 {
		listed = fmt.Sprintf("only %q", slices.Sorted(maps.Keys(p.named)))
	}
	return nil, &client.CallError{
		Code:    client.CodeCaller,
		Message: fmt.Sprintf("cannot call as %q, because %s lists %s; 'claviger fn key' prints the lines to add", caller, projectFile, listed),
	}
}
