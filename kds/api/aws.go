package api

// AWSSwitch is the operators' statement that allows or refuses evidence from AWS, both from instances and from Nitro
// Enclaves. Every customer of AWS can get such evidence, and each launch counts as a new machine with its own quotas. So a
// cluster refuses this evidence until its operators allow it.
type AWSSwitch struct {
	_     struct{} `cbor:",toarray"`
	Allow bool     `json:"allow"`
}

// AdminKind returns AdminAWS.
func (*AWSSwitch) AdminKind() string { return AdminAWS }

// Check returns nil.
func (*AWSSwitch) Check() error { return nil }
