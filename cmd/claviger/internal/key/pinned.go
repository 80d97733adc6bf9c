package key

import (
	"context"
	"fmt"
	"strings"

	"github.com/claviger/claviger/internal/life/keylife"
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
		return v, "", fmt.Errorf("programs get the key that an image has handed over as %s: use that image's --constraint", req.Name)
	}
	switch live := now.Live; {
	case ofApp && !strings.HasPrefix(req.Constraint, "POLICY:"):
		return api.Version{Generation: api.FirstGeneration, Counter: 1}, "", nil
	case now.Pinned.Counter > 0:
		v = now.Pinned
	case now.Loss.To > 0:
		v, err = keylife.FirstVersion(&keylife.Workload{NewestGeneration: !ofApp}, &keylife.HoldView{Live: live, First: now.First, Loss: now.Loss})
		if err != nil {
			return api.Version{}, "", fmt.Errorf("key %s: %w. Start the program first, or specify the version", req.Name, err)
		}
		note = "No program has this key now. It would get this version, which was the newest before a recovery lost entries."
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
