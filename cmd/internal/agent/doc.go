// Package agent is the core of 'claviger agent'. It gets secrets and keys from a cluster, and keeps them for the programs of one guest.
// The packages below it are doors: each serves the programs in the protocol of another product.
//
// The agent asks the cluster every 5 seconds whether its build is still let in. A refusal empties the cache at once. Silence is no
// refusal: the agent serves from its cache for Config.Offline, and then empties it. The host can cut the network, so that time is the
// longest that a shut-out build goes on.
package agent
