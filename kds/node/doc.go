// Package node is not part of the supported API, and can change in any release.
//
// It assembles one node of a cluster: an enclave's evidence, attested channels, the
// replicated store, the key derivation service, and the admission of other nodes. Daemons, the demo and tests use the same
// code. Their Config decides whether the enclave is real or simulated.
//
//	n, err := node.New(node.Config{…})
//	go n.Run(ctx)      // blocks; the end of ctx is a graceful stop
//	<-n.Ready()        // this boot is a voter
//
// A boot is one start of a node. Each boot makes a fresh key in memory. The hash of that key is the boot's server id. A slot
// is the node's stable name, which passes from one boot to the next. A node either bootstraps a cluster (Config.Genesis) or
// joins the cluster whose id it pins (Config.ClusterID). Root secrets leave a node only over a channel that is attested in
// both directions. The receiver's evidence must satisfy the cluster's node policy, and its admission must be committed.
//
// Within a cluster, all trust comes from the manifest and from measured code. Config.ClusterID selects the cluster. If the
// id is not part of the enclave's measurement, the host chooses the cluster. The node then holds only that cluster's roots,
// and clients that pin another cluster refuse it. The host also sets addresses, paths, the slot's name and the log level.
// With those settings, the host can at most keep the node from working. See DESIGN.md.
package node
