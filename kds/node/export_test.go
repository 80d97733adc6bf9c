package node

// IsLeader reports whether this node considers itself the leader. The answer may be out of date.
func (n *Node) IsLeader() bool { return n.replica.isLeader() }
