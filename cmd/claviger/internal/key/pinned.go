package key

import (
	"context"
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/keylife"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// versionInUse returns the version that programs get for a name, and a note for people if that is not certain.
func versionInUse(ctx context.Context, c *client.Client, req *api.PublicKeyRequest, ofApp bool) (v api.Version, note string, err error) {
	now, err := c.Versions(ctx, api.VersionsRequest{Constraint: req.Constraint, Name: req.Name})
	if err != nil {
		return v, "", err
	}
	if now.HandedOver {
		return v, "", fmt.Errorf("programs get the key that an image has handed over as %s: ask with --constraint of that image", req.Name)
	}
	switch live := now.Live; {
	case ofApp && !strings.HasPrefix(req.Constraint, "POLICY:"):
		return api.Version{Generation: api.FirstGeneration, Counter: 1}, "", nil
	case now.Pinned.Counter > 0:
		v = now.Pinned
	case ofApp:
		v = keylife.FirstOfApp(live, now.First)
		note = "The app has not asked for this key yet. Do not rotate or retire the keys before it has."
	default:
		v = api.Version{Generation: live.Generation, Counter: live.Counter}
		note = fmt.Sprintf("The cluster knows no program with the key %s, so this is its newest version. For a key of App.Key, add --app. "+
			"For 'claviger run', keep=%d.%d gives this key also after a rotation or a recovery.", req.Name, v.Generation, v.Counter)
	}
	if now.Unconfirmed {
		note = fmt.Sprintf("A recovery has lost entries, so the name may have had another version than %d.%d.", v.Generation, v.Counter)
	}
	return v, note, nil
}

// keysOfDev gives a name the same key after each start of 'claviger dev', although each start adds a root generation.
type keysOfDev struct {
	s       *cli.Streams
	cluster *client.Client
}

// Key is client.Client.Key. The name keeps the version that it has first got, as in 'claviger run'.
func (d keysOfDev) Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	k, reply, err := d.cluster.Key(ctx, req)
	if err != nil {
		return k, reply, err
	}
	newest := api.Version{Generation: reply.Version.Generation, Counter: reply.Version.Counter}
	if strings.HasPrefix(req.Constraint, "POLICY:") { // a kept version would prevent retirements
		if newest.Generation > api.FirstGeneration && !d.s.JSON {
			fmt.Fprintf(d.s.Err, "Each start of 'claviger dev' adds a root generation, and this key is of the newest. --generation %d gives it again after a restart.\n", newest.Generation)
		}
		return k, reply, nil
	}
	name, err := keylife.New(d.cluster, req.Constraint).Name(ctx, req.Name)
	if err == nil {
		req.Version, _, err = name.Pin(ctx, newest)
	}
	if err == nil && req.Version == newest {
		return k, reply, nil
	}
	if k.Destroy(); err != nil {
		return secret.Key{}, api.KeyReply{}, err
	}
	return d.cluster.Key(ctx, req)
}
