package key

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// namesRoot reports whether the command line chooses the root secret. --generation 0 does, and means the newest one.
func namesRoot(cmd *cobra.Command) bool {
	return cmd.Flags().Changed("generation") || cmd.Flags().Changed("generation-id")
}

// asksForNewest reports whether a flag has set a part of v to 0, which is the explicit form for "newest".
func asksForNewest(cmd *cobra.Command, v api.Version) bool {
	newestRoot := cmd.Flags().Changed("generation") && v.Generation == 0
	newestCounter := cmd.Flags().Changed("key-version") && v.Counter == 0
	return newestRoot || newestCounter
}

// completeVersion fills in what the flags leave open, as long as there is only one choice. So a command line that does not ask for the
// newest version gets the same key as before, or a refusal. Under a policy, the default root is the one that its workloads get.
func completeVersion(ctx context.Context, c *client.Client, req api.KeyRequest, hasRoot bool) (api.Version, error) {
	v := req.Version
	if !strings.HasPrefix(req.Constraint, "POLICY:") {
		if hasRoot {
			return v, nil
		}
		return onlyGeneration(ctx, c, v)
	}
	if hasRoot && (v.Counter > 0 || req.Newest) {
		return v, nil
	}
	versions, err := c.Versions(ctx, api.VersionsRequest{Constraint: req.Constraint, Name: req.Name})
	if err != nil {
		return api.Version{}, err
	}
	if v.Counter == 0 && !req.Newest && versions.Live.Counter > 1 {
		return api.Version{}, missingCounter(versions.Live.Counter)
	}
	v.Counter = cmp.Or(v.Counter, versions.Live.Counter)
	if hasRoot {
		return v, nil
	}
	return versionOfCounter(v.Counter, versions.Pinned), nil
}

// onlyGeneration gives v the first generation, unless a recovery has added another. It cannot just choose the first then, because
// earlier releases printed the key of the newest.
func onlyGeneration(ctx context.Context, c *client.Client, v api.Version) (api.Version, error) {
	cluster, err := c.Cluster(ctx)
	if err != nil {
		return api.Version{}, err
	}
	if cluster.Generation > api.FirstGeneration {
		return api.Version{}, cli.Usagef("--generation is missing: since a recovery, the cluster has several roots, and each gives another key. "+
			"Add --generation 1 for the first, or --generation %d for the newest", cluster.Generation)
	}
	v.Generation = api.FirstGeneration
	return v, nil
}

func missingCounter(newest uint64) error {
	return cli.Usagef("--key-version is missing: since a rotation, the key has several versions. "+
		"Add --key-version 1 for the first, or --key-version %d for the newest", newest)
}
