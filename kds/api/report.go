package api

import (
	"fmt"
	"slices"
	"time"
)

// NodeReport describes one node for its operators. It is unverified. The report is public, so it names no client.
type NodeReport struct {
	Disk            string           `json:"disk,omitempty" since:"10"`          // DiskFull, DiskHangs or DiskFailed; empty while it works
	SlowWriteMillis uint64           `json:"slow_write_ms,omitempty" since:"20"` // the duration of its last write to disk, if that was unusually long
	Release         string           `json:"release,omitempty" since:"20"`       // the number of its software release
	Certificates    []CertificateEnd `json:"certificates,omitempty" since:"10"`

	// These fields count the clients that reached their own quota in the last 15 minutes, and so were refused keys or other
	// writes to the cluster's state (new rollback registers and holds). The counts stop at MaxAtQuota.
	MachinesAtQuota int `json:"machines_at_quota,omitempty" since:"10"`
	BindingsAtQuota int `json:"bindings_at_quota,omitempty" since:"10"` // constraints and policies

	Waiting []WaitingNode `json:"waiting,omitempty" since:"11"` // nodes that need a ticket, and recently asked to join while this node was the leader
}

// Faults of a node's disk, or of its archive server.
const (
	DiskFull   = "full"   // the node refuses new writes until there is space
	DiskHangs  = "hangs"  // a write is blocked; the node continues when the write finishes
	DiskFailed = "failed" // a write has failed; the node serves nothing until it is restarted
)

// MaxAtQuota is the highest value of MachinesAtQuota and BindingsAtQuota.
const MaxAtQuota = 100

// CertificateEnd reports when a certificate expires.
type CertificateEnd struct {
	Use   string    `json:"use,omitempty" since:"10"`  // CertificatePublic or CertificatePCCS
	Until time.Time `json:"until,omitzero" since:"10"` // zero if the certificate is missing
}

// The uses of a node's certificates.
const (
	CertificatePublic = "public" // the node's own certificate, for browsers
	CertificatePCCS   = "pccs"   // the certificate of the node's collateral server
)

const maxCertificates = 16

func (r *NodeReport) checkForm() error {
	validDisk := r.Disk == "" || ValidName(r.Disk)
	validCounts := r.MachinesAtQuota >= 0 && r.BindingsAtQuota >= 0
	validCertificates := len(r.Certificates) <= maxCertificates && !slices.ContainsFunc(r.Certificates, CertificateEnd.malformed)
	validWaiting := len(r.Waiting) <= MaxMembers && !slices.ContainsFunc(r.Waiting, WaitingNode.malformed)
	if !validDisk || !validCounts || !validCertificates || !validWaiting {
		return fmt.Errorf("%w: invalid node report", ErrMalformed)
	}
	return nil
}

func (c CertificateEnd) malformed() bool {
	_, err := c.Until.MarshalJSON() // Go parses some time zones that it cannot encode
	return err != nil || !ValidName(c.Use)
}

func (w WaitingNode) malformed() bool { return !ValidSlot(w.Slot) }
