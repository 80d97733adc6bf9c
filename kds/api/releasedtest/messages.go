// Package releasedtest is not part of the supported API, and can change in any release.
//
// It imitates the clients and nodes of the first release, for compatibility tests. Those programs know only
// the fields below, and refuse all other fields. They neither send nor read a revision header. Do not change this package's
// behaviour.
package releasedtest

// Requests. Ids, times and names are plain strings here, because this package checks only which fields a message has.
type (
	KeyRequest struct {
		Constraint string  `json:"constraint"`
		Name       string  `json:"name"`
		Purpose    string  `json:"purpose"`
		Version    Version `json:"version,omitzero"`
	}
	AttestRequest struct {
		Quote      []byte `json:"quote"`
		Nonce      string `json:"nonce,omitempty"`
		Collateral []byte `json:"collateral,omitempty"`
		ReportData string `json:"report_data,omitempty"`
		Constraint string `json:"constraint,omitempty"`
	}
	AdminRequest struct {
		Statement []byte     `json:"statement"`
		Approvals []Approval `json:"approvals"`
	}
	Approval struct {
		Key       []byte `json:"key"`
		Signature []byte `json:"signature"`
	}
	Version struct {
		Generation   uint64 `json:"generation"`
		Counter      uint64 `json:"counter"`
		GenerationID string `json:"generation_id,omitempty"`
	}
)

// Replies.
type (
	KeyReply struct {
		Key        []byte  `json:"key"`
		Purpose    string  `json:"purpose"`
		Constraint string  `json:"constraint"`
		Name       string  `json:"name"`
		Realm      string  `json:"realm"`
		Version    Version `json:"version"`
		ClusterID  string  `json:"cluster_id"`
		Epoch      uint64  `json:"epoch"`
		Receipt    Receipt `json:"receipt"`
	}
	Receipt struct {
		Record    []byte   `json:"record"`
		Opening   string   `json:"opening"`
		Index     uint64   `json:"index"`
		TreeSize  uint64   `json:"tree_size"`
		RootHash  string   `json:"root_hash"`
		Proof     []string `json:"proof"`
		Signature []byte   `json:"signature"`
		Epoch     uint64   `json:"epoch"`
		ClusterID string   `json:"cluster_id"`
	}
	PublicKeyReply struct {
		PublicKey  []byte  `json:"public_key"`
		Recipient  string  `json:"recipient,omitempty"`
		Purpose    string  `json:"purpose"`
		Constraint string  `json:"constraint"`
		Name       string  `json:"name"`
		Realm      string  `json:"realm"`
		Version    Version `json:"version"`
		ClusterID  string  `json:"cluster_id"`
		Epoch      uint64  `json:"epoch"`
		PolicyHash string  `json:"policy_hash"`
		Mutable    bool    `json:"mutable"`
		Signature  []byte  `json:"signature"`
	}
	Verdict struct {
		OK         bool           `json:"ok"`
		Code       string         `json:"code,omitempty"`
		Stage      string         `json:"stage,omitempty"`
		Error      string         `json:"error,omitempty"`
		Status     string         `json:"status,omitempty"`
		Advisories []string       `json:"advisories,omitempty"`
		TCBDate    string         `json:"tcb_date,omitempty"`
		Failures   []Failure      `json:"failures,omitempty"`
		Constraint string         `json:"constraint,omitempty"`
		Claims     map[string]any `json:"claims,omitempty"`
		Token      string         `json:"token,omitempty"`
		ClusterID  string         `json:"cluster_id"`
		Epoch      uint64         `json:"epoch"`
		Time       string         `json:"time"`
	}
	Cluster struct {
		ClusterID     string          `json:"cluster_id"`
		Epoch         uint64          `json:"epoch"`
		Generation    uint64          `json:"generation"`
		NodePolicy    uint64          `json:"node_policy_version"`
		Manifest      []byte          `json:"manifest"`
		IdentityKey   []byte          `json:"identity_key"`
		LogSize       uint64          `json:"log_size"`
		LogRoot       string          `json:"log_root"`
		Checkpoint    []byte          `json:"checkpoint"`
		Members       []Member        `json:"members"`
		Voters        []string        `json:"voters"`
		GenerationIDs []string        `json:"generation_ids"`
		Level         uint64          `json:"level"`
		Ended         bool            `json:"ended"`
		AdminSequence uint64          `json:"admin_sequence"`
		NodePolicyNow []string        `json:"node_policy"`
		PolicySigned  []byte          `json:"node_policy_signed,omitempty"`
		Tickets       []PendingTicket `json:"tickets"`
	}
	Member struct {
		Slot        string   `json:"slot"`
		Incarnation uint64   `json:"incarnation"`
		ServerID    string   `json:"server_id"`
		APIAddr     string   `json:"api_addr"`
		Voter       bool     `json:"voter"`
		Leader      bool     `json:"leader"`
		TEE         string   `json:"tee,omitempty"`
		Measurement string   `json:"measurement,omitempty"`
		RTMR        []string `json:"rtmr,omitempty"`
		TCBStatus   string   `json:"tcb_status,omitempty"`
		Level       uint64   `json:"level"`
		Admitted    uint64   `json:"admitted_index"`
		Lag         *uint64  `json:"lag,omitempty"`
	}
	PendingTicket struct {
		Slot       string `json:"slot"`
		ServerID   string `json:"server_id"`
		PlatformID string `json:"platform_id"`
	}
	AdminReply struct {
		ClusterID string `json:"cluster_id"`
		Epoch     uint64 `json:"epoch"`
		Sequence  uint64 `json:"sequence"`
		Kind      string `json:"kind"`
		Index     uint64 `json:"index"`
	}
	KeySet struct {
		Keys []JSONWebKey `json:"keys"`
	}
	JSONWebKey struct {
		KeyType   string `json:"kty"`
		Curve     string `json:"crv"`
		X         string `json:"x"`
		KeyID     string `json:"kid"`
		Algorithm string `json:"alg"`
		Use       string `json:"use"`
	}
	Problem struct {
		Type     string    `json:"type"`
		Title    string    `json:"title"`
		Status   int       `json:"status"`
		Detail   string    `json:"detail,omitempty"`
		Code     string    `json:"code"`
		Stage    string    `json:"stage,omitempty"`
		Failures []Failure `json:"failures,omitempty"`
		Leader   *Leader   `json:"leader,omitempty"`
	}
	Failure struct {
		Alternative string   `json:"alternative,omitempty"`
		Clause      string   `json:"clause"`
		Want        string   `json:"want"`
		Got         string   `json:"got"`
		Advisories  []string `json:"advisories,omitempty"`
		TCBDate     string   `json:"tcb_date,omitempty"`
		Hint        string   `json:"hint"`
	}
	Leader struct {
		ServerID string `json:"server_id"`
		APIAddr  string `json:"api_addr"`
	}
)
