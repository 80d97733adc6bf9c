//go:build linux

package guest

import (
	"github.com/claviger/claviger/cmd/internal/agent"
)

// agentDoors are the protocols of the agent.
func agentDoors() []agent.Door {
	return []agent.Door{}
}
