package node

// This file is for workloads of earlier releases, and must not change. kds/old_workloads.go gives the reason.

import (
	"context"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
)

// proveToOlderApps makes evidence for apps of earlier builds, which need a quote for each connection.
func (p *prover) proveToOlderApps(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	ev, err := p.proveWithPriority(forClients)(ctx, reportData)
	p.mu.Lock()
	defer p.mu.Unlock()
	ev.Attachment = p.legacyAttachment
	return ev, err
}

// attachmentsWithPolicy adds a signed node policy to a membership statement, in the current form and in the form for apps of
// earlier builds.
func attachmentsWithPolicy(statement, signed []byte) (current, legacy []byte, err error) {
	current, err = withPolicy(statement, signed)
	if err != nil {
		return nil, nil, err
	}
	// Earlier builds know only the manifest's operators. OldMandate returns the newest policy that those have signed.
	legacy, err = withPolicy(statement, api.OldMandate(signed))
	return current, legacy, err
}
