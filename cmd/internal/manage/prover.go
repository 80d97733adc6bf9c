package manage

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/platform"
)

const (
	evidenceAge  = 10 * time.Second // until the next quote, so that clients cannot use up the quotes that a node needs
	evidenceTime = 30 * time.Second
	maxEventLog  = 1 << 20 // bytes
)

// eventLogs are the kernel's files for a TDX guest and for a TPM.
var eventLogs = []string{"/sys/firmware/acpi/tables/data/CCEL", "/sys/kernel/security/tpm0/binary_bios_measurements"}

// Prover attests the TLS key of this process.
type Prover struct {
	place       *platform.Place
	certificate tls.Certificate

	mu       sync.Mutex
	quoted   time.Time
	evidence ratls.Evidence
	err      error
}

// now follows a simulated world, whose calendar can jump.
func (p *Prover) now() time.Time {
	if p.place.Clock != nil {
		return p.place.Clock()
	}
	return time.Now()
}

// GetEvidence is the Route of manageapi.EvidencePath.
func (p *Prover) GetEvidence(http.ResponseWriter, *http.Request) (any, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.now().Sub(p.quoted).Abs() > evidenceAge {
		ctx, cancel := context.WithTimeout(context.Background(), evidenceTime)
		defer cancel()
		p.evidence, p.err = p.place.Evidence(ctx, manageapi.ReportData(p.certificate.Leaf))
		p.quoted = p.now()
	}
	return manageapi.Evidence{Quote: p.evidence.Quote, Collateral: p.evidence.Collateral, Simulated: p.place.Root.Simulated}, p.err
}

// GetEventLog is the Route of manageapi.EventLogPath. A simulated machine does not reveal the log of the real one.
func (p *Prover) GetEventLog(http.ResponseWriter, *http.Request) (any, error) {
	var answer manageapi.EventLog
	for _, name := range eventLogs {
		if len(answer.Log) == 0 && !p.place.Root.Simulated {
			answer.Log, _ = durable.ReadStart(name, maxEventLog) // it may be missing
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := (interface{ RejectedQuote() []byte })(nil); errors.As(p.err, &e) {
		answer.RejectedQuote = e.RejectedQuote()
	}
	if len(answer.Log)+len(answer.RejectedQuote) == 0 {
		return nil, errors.New("this machine has no event log")
	}
	return answer, nil
}
