// Package spiffe is the door --spiffe of the agent. It serves SPIFFE's Workload API for X.509 on a Unix socket.
//
// The agent has one identity, that of its policy. Root, the agent's user and the members of one group get it. The socket's mode keeps other
// users out, and the agent checks the credentials of each connection as well.
//
// The package has its own gRPC, because a library would add 100,000 lines to every guest. The directory peer has a program with go-spiffe,
// for tests.
package spiffe
