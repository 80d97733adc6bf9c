//go:build linux

package guest

import (
	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/vault"
)

// agentDoors are the protocols of the agent.
func agentDoors() []agent.Door {
	return []agent.Door{new(vault.Door)}
}
