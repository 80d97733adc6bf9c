package key

import (
	"context"
	"fmt"
	"strings"

	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// versionInUse returns the version that programs get for a name, and a note for people if that is not certain. If the request has a
// counter, it chooses only the root generation.
func versionInUse(ctx context.Context, c *client.Client, req *api.PublicKeyRequest, ofApp bool) (v api.Version, note string, err error) {
	governed := strings.HasPrefix(req.Constraint, "POLICY:")
	if req.Version.Counter > 0 && (ofApp || !governed) {
		return req.Version, "", nil
	}
	now, err := c.Versions(ctx, api.VersionsRequest{Constraint: req.Constraint, Name: req.Name})
	if err != nil {
		return v, "", err
	}
	switch {
	case req.Version.Counter > 0:
		return versionOfCounter(req.Version.Counter, now.Pinned), "", nil
	case now.HandedOver:
		return v, "", fmt.Errorf("programs get the key that an image has handed over as %s: use that image's --constraint", req.Name)
	case ofApp && !governed:
		return api.Version{Generation: api.FirstGeneration, Counter: 1}, "", nil
	case now.Pinned.Counter > 0:
		v = now.Pinned
	default:
		if v, note, err = versionOfUnusedName(req.Name, &now, governed, ofApp); err != nil {
			return api.Version{}, "", err
		}
	}
	if now.Unconfirmed {
		note = fmt.Sprintf("A recovery has lost entries, so the name may have had another version than %s.", workloadkeys.VersionText(v))
	}
	return v, note, nil
}

// versionOfCounter returns what programs of a policy get for a counter: the version's own root, unless the name is pinned to another.
func versionOfCounter(counter uint64, pinned api.Version) api.Version {
	if pinned.Counter == counter {
		return pinned
	}
	return api.Version{Generation: api.FirstGeneration, Counter: counter}
}

// versionOfUnusedName predicts the version of a name that has no pin, by the rule that workloads use.
func versionOfUnusedName(name string, now *api.VersionsReply, governed, ofApp bool) (v api.Version, note string, err error) {
	hold := &workloadkeys.HoldView{Governed: governed, Live: now.Live, First: now.First, Loss: now.Loss}
	v, err = workloadkeys.FirstVersion(&workloadkeys.Workload{NewestGeneration: !ofApp}, hold)
	switch {
	case err != nil:
		return api.Version{}, "", fmt.Errorf("key %s: %w. Specify the version that the program uses, with --generation and --counter", name, err)
	case now.Loss.To > 0:
		return v, "No program has pinned this key. It would get this version, as it would have before a recovery lost entries.", nil
	case ofApp:
		return v, "The app has not asked for this key yet. Do not rotate or retire the keys before it has.", nil
	}
	return v, fmt.Sprintf("No program has pinned the key %s, so this is its newest version, which 'claviger run' gets with version=%s. "+
		"For a program with another version=, specify that with --counter. For a key of App.Key, add --app.", name, workloadkeys.VersionText(v)), nil
}
