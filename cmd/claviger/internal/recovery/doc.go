// Package recovery implements the commands that bring back a cluster without a quorum: 'claviger cluster restore', and
// its single steps under 'claviger cluster recover'.
//
// It is the operators' side of a recovery. kds/node/internal/recovery is the enclave's side. Package cluster provides
// the cluster folder and the clients for the nodes' setup endpoints.
package recovery
