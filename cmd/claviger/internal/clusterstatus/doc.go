// Package clusterstatus queries a running cluster and its members, and describes their health. It also decides whether
// a node can be stopped safely, and waits for a cluster to become ready. It never changes a cluster.
//
// The commands 'cluster status', 'cluster may-stop', 'cluster apply' and 'report' use it, and so does the console.
package clusterstatus
