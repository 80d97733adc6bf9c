// Package agent is the core of 'claviger agent'. It fetches secrets and keys from a cluster, and caches them for the
// programs of one guest. Its subpackages files, spiffe and vault are endpoints (see [Door]). Each endpoint serves the
// programs through an interface that they already support. Package sealapi adds the calls of the module's root package, which
// keep their own keys.
//
// The agent asks the cluster every 5 seconds whether its build is still allowed. A refusal empties the cache at once. If
// the cluster does not respond, the agent keeps serving from its cache for Config.Offline, and then empties it. The host
// can cut the network, so Config.Offline is the longest time for which a revoked build keeps working.
package agent
