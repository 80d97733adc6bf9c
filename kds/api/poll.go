package api

// PollHolder is a reserved name for HoldRequest.Holder, with the kind HolderProgram. Nothing is ever written under this name. A
// workload reads it periodically, and learns in one request whether the cluster still allows the workload, which key versions are
// live, and what has changed. A node may delay the answer by 150 ms, so that many polls share one confirmation by a quorum.
const PollHolder = "claviger/agent"

// Changes tells a polling workload what it must read again. Each field is an opaque tag, which changes whenever the content
// changes. An empty tag means that the node gives no information.
type Changes struct {
	Secrets string `json:"secrets,omitempty" since:"15"` // the versions of the policy's secrets, and whether they are confirmed
	Bundle  string `json:"bundle,omitempty" since:"15"`  // the CA certificates
}
