//go:build linux

package guest

import (
	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/files"
	"github.com/claviger/claviger/cmd/internal/agent/renewal"
	"github.com/claviger/claviger/cmd/internal/agent/spiffe"
	"github.com/claviger/claviger/cmd/internal/agent/vault"
)

// agentEndpoints returns all endpoints of the agent. The endpoints for files and for SPIFFE share one certificate.
func agentEndpoints(http *vault.Door) []agent.Door {
	certificates := new(renewal.Source)
	return []agent.Door{http, files.NewDoor(certificates), spiffe.NewDoor(certificates)}
}
