// Package spiffe implements the agent's --spiffe endpoint. It serves the SPIFFE Workload API for X.509 on a Unix socket.
//
// The agent has a single identity, which is that of its policy. It serves this identity to root, to the agent's user, and to
// the members of one optional group. The socket's mode keeps other users out, and the agent also checks the peer credentials of
// each connection.
//
// The package implements the necessary part of gRPC itself, because a library would add 100,000 lines to every guest. The
// directory peer contains a test client that uses go-spiffe.
package spiffe
