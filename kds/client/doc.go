// Package client gets keys for enclaves from a Claviger cluster.
//
// Most programs should call [github.com/claviger/claviger.Open] or use package enclave/app. Both contain such a client, produce its
// evidence, and keep track of key versions. This is the direct way:
//
//	c, err := client.Open("cluster.json", client.Config{Attest: evidence})
//	key, reply, err := c.Key(ctx, api.KeyRequest{Constraint: "POLICY:4fe6…", Name: "db", Purpose: "aes-256", Version: api.Version{Generation: 1, Counter: 1}})
//
// A request must name its version, so that it gets the same key after each rotation and each recovery of the cluster. Otherwise it
// fails with [ErrOpenVersion]. To encrypt new data with the newest key, set Newest, and store the reply's version with the data.
//
// The cluster file has the id of the cluster and the addresses of its nodes. In an enclave, compile the id in, so that it is
// measured, and set Config.ClusterID. The addresses can come from the host. [New] needs no file.
//
// In the example, evidence is a function that returns a quote of this enclave with its collateral. See the package's
// example. Without that function, a client can still ask for public keys and signed attestation results.
//
// # What the client checks
//
// The client verifies each connection before it sends a request on it:
//
//  1. The connection uses TLS 1.3, and the node's evidence is bound to it (package ratls). The connection is for this cluster id. Its
//     epoch is not below the highest epoch that the client has seen.
//  2. The manifest and the identity key in the node's statement hash to the cluster id. That identity key signed the node's membership.
//     The membership names the key of this connection.
//  3. The manifest has the client's own root of trust.
//  4. The node's quote verifies under that root, with the collateral that the node sent. AWS's evidence needs none.
//  5. The quote satisfies one constraint of the node policy.
//
// Replies are checked, too. A key comes with a receipt that the identity key signed for exactly this release. A public key comes
// with the identity key's signature over the key and all its parameters.
//
// # Errors and retries
//
// The client repeats a request after lost connections, "not_leader", "no_quorum", "busy" and other temporary problems. It tries all
// endpoints, with random pauses, until the caller's context ends. So give every call a deadline. Without a deadline, a call waits until
// enough nodes answer. A refusal is final. It is an *api.Problem, and also a *ratls.RefusedError if the node refused the handshake.
//
// A host can make its own node refuse evidence, by setting a wrong clock. So a refusal of evidence is final only if it comes from a
// majority of the members, or from all known endpoints. The same holds for a denial because of old collateral or firmware. Until then the
// call continues, and its error contains the refusal only as text. For a revoked machine or a revoked build, the refusal of one node is
// final.
//
// Before it counts such a refusal, a client with [Config].Collateral fetches its collateral, and asks again if that is new.
//
// After a final refusal of its evidence in the handshake, the client does not show those nodes the same evidence for a second. This
// backoff doubles up to 27 seconds, and lasts across calls. A call waits for its end if the deadline allows, and otherwise returns the
// last refusal. A renewed quote or collateral is shown at once.
//
// A call stops asking an endpoint that fails verification, reports an internal fault, or reports that its epoch has ended. When no
// endpoint is left, the call fails with the errors of all endpoints. That error matches [ErrNode] if an endpoint failed verification. A
// call starts with the endpoint that answered most recently. Endpoints go to the end of the list if they were slow or silent, or if no
// majority confirmed their refusal.
//
// If a node has not answered within a second, or has not accepted the connection within a quarter of that, the client also asks the next
// node, and uses the first answer. The client's own first quote and the round trips of a handshake do not count, and it waits longer
// while all nodes are slow. So the transparency log can have two records of one key release. Signed statements, writes of secrets, and
// writes of holds that name no revision or offer keys (see [Client.Hold]), are sent
// to one node at a time, and only after that node has answered a probe. Commands wait less; see [Config.Stragglers].
//
// Nodes can be older or newer than the client; package api explains how. If a request needs a newer node, the client sends it to an
// updated node. If no node is updated yet, the call fails with [ErrOutdated].
//
// # Addresses
//
// After its first answer, the client asks for the members' addresses every 15 seconds, until it is closed. So it still reaches the
// cluster when the nodes are replaced one by one. [Config].MembersFile keeps the addresses over a restart. The addresses are only hints.
// The client verifies a node at a learned address like any other node.
//
// Clients spread over the endpoints at random. A client that keeps asking for keys, secrets or registers, about twice a second or more,
// sends these calls to the leader's advertised address, where they share commits. It returns to its own node if the leader fails or is
// slow. [Config].NoMembers turns this off.
//
// # What the client cannot see
//
//   - a newer collateral set that the host withholds, while the old one is valid
//   - a fork of the cluster, if the client only reaches an old majority that was cut off
//   - an older epoch after a restart, unless the app sets Config.MinEpoch
package client
