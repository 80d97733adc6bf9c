// Package remote is the client of package raftstore/archive/remote, and the frames that both ends use. That package has the
// documentation and the tests. The key node imports only this part, because the server runs on the host.
package remote
