// Package cluster tests key nodes as processes: bootstrap, rolling updates, rescheduling, maintenance waves, archive servers, pruning,
// metrics and the console. It also checks that the daemons keep serving during bursts of clients and floods of unauthenticated connections.
package cluster
