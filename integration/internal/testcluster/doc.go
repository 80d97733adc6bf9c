// Package testcluster runs a simulated cluster as processes, and operates it through the command line, as an operator would.
//
//	c := testcluster.New(t)
//	c.StartNode("a", "--genesis")
//	key := c.DeriveKey("laptop")
package testcluster
