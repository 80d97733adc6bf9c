package key

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// versionInUse returns the version that programs receive for a key name, and a note for the user if that version is uncertain.
// A version consists of a root generation and a counter. A name is pinned once the cluster has recorded which version its
// programs use. If the request already has a counter, only the root generation is chosen. forApp is true for a key of App.Key.
// Without a counter or a pin, it refuses any version but the first, because the same command has once printed that one.
// It also refuses a pinned version that is not the newest.
func versionInUse(ctx context.Context, c *client.Client, req *api.PublicKeyRequest, forApp bool) (v api.Version, note string, err error) {
	governed := strings.HasPrefix(req.Constraint, "POLICY:")
	ofTransit := !forApp && strings.HasPrefix(req.Name, admin.TransitPrefix)
	if ofTransit && (req.Version.Counter > 0 || !governed) {
		return transitVersion(cmp.Or(req.Version.Counter, 1)), "", nil
	}
	if req.Version.Counter > 0 && (forApp || !governed) {
		return req.Version, "", nil
	}
	versions, err := c.Versions(ctx, api.VersionsRequest{Constraint: req.Constraint, Name: req.Name})
	if err != nil {
		return v, "", err
	}
	switch {
	case req.Version.Counter > 0:
		return versionOfCounter(req.Version.Counter, versions.Pinned), "", nil
	case versions.HandedOver:
		return v, "", fmt.Errorf("programs get the key that an image has handed over as %s: use that image's --policy", req.Name)
	case forApp && !governed:
		return api.Version{Generation: api.FirstGeneration, Counter: 1}, "", nil
	case ofTransit:
		// The pin of a transit key is the oldest version that it still verifies. The agent signs with the newest.
		v = transitVersion(max(versions.Live.Counter, versions.Pinned.Counter))
		if v.Counter > 1 {
			return api.Version{}, "", missingCounter(v.Counter)
		}
	case versions.Pinned.Counter > 0:
		v = versions.Pinned
		if v.Counter < versions.Live.Counter {
			return api.Version{}, "", pinnedToOlderVersion(req.Name, v.Counter, versions.Live.Counter)
		}
	default:
		v, note, err = versionOfUnusedName(req.Name, &versions, governed, forApp)
		if err != nil {
			return api.Version{}, "", err
		}
		if v.Generation > api.FirstGeneration || v.Counter > 1 {
			return api.Version{}, "", cli.Usagef("no program has pinned the key %s, and it has several versions. "+
				"For the one that a program would get now, add --generation %d --key-version %d", req.Name, v.Generation, v.Counter)
		}
	}
	if versions.Unconfirmed {
		note = fmt.Sprintf("A recovery has lost entries, so the name may have had another version than %s.", workloadkeys.VersionText(v))
	}
	return v, note, nil
}

// pinnedToOlderVersion refuses to choose between the version that programs use and the one that no revoked build knows.
func pinnedToOlderVersion(name string, pinned, newest uint64) error {
	return cli.Usagef("the key %s is pinned to version %d, but the keys were rotated, so a revoked build may know its private key. "+
		"Add --key-version %d for the newest, or --key-version %d for the pinned one", name, pinned, newest, pinned)
}

// transitVersion returns the version that the agent requests for a counter. It always uses the counter's own root.
func transitVersion(counter uint64) api.Version {
	return api.Version{Generation: api.FirstGeneration, Counter: counter}
}

// describeNewerVersion returns a note if the policy has a later key version than the one of a public key. A rotation often
// follows a revocation, so a revoked build may know the private key of an earlier version.
func describeNewerVersion(ctx context.Context, c *client.Client, req api.PublicKeyRequest, got api.Version) (string, error) {
	if !strings.HasPrefix(req.Constraint, "POLICY:") {
		return "", nil
	}
	versions, err := c.Versions(ctx, api.VersionsRequest{Constraint: req.Constraint, Name: req.Name})
	if err != nil {
		return "", fmt.Errorf("look up the newest key version: %w", err)
	}
	newest := versions.Live.Counter
	if got.Counter >= newest {
		return "", nil
	}
	return fmt.Sprintf("This is key version %d, and the newest is %d. A build that was revoked before the rotation may know its private key. "+
		"For the newest, pass --key-version %d.", got.Counter, newest, newest), nil
}

// versionOfCounter returns the version that a policy's programs receive for a counter. That is the pinned version if the name
// is pinned to this counter. Otherwise it has api.FirstGeneration, which selects the root that the counter was created with.
func versionOfCounter(counter uint64, pinned api.Version) api.Version {
	if pinned.Counter == counter {
		return pinned
	}
	return api.Version{Generation: api.FirstGeneration, Counter: counter}
}

// versionOfUnusedName predicts the version of a name that is not pinned yet. It applies the same rule as workloads do.
func versionOfUnusedName(name string, versions *api.VersionsReply, governed, forApp bool) (v api.Version, note string, err error) {
	hold := &workloadkeys.HoldView{
		Governed:   governed,
		Live:       versions.Live,
		First:      versions.First,
		Unrecorded: versions.Unrecorded || !versions.Holds,
		Loss:       versions.Loss,
	}
	v, err = workloadkeys.FirstVersion(&workloadkeys.Workload{NewestGeneration: !forApp}, hold)
	switch {
	case err != nil:
		return api.Version{}, "", fmt.Errorf("key %s: %w. Specify the version that the program uses, with --generation and --key-version", name, err)
	case versions.Loss.To > 0:
		return v, "No program has pinned this key. It would get this version, as it would have before a recovery lost entries.", nil
	case forApp:
		return v, "The app has not asked for this key yet. Do not rotate the keys before it has.", nil
	}
	return v, fmt.Sprintf("No program has pinned the key %s, so this is its newest version, which 'claviger run' gets with version=%s. "+
		"For a program with another version=, specify that with --key-version. For a key of App.Key, add --app.", name, workloadkeys.VersionText(v)), nil
}
