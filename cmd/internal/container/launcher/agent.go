//go:build linux

package launcher

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent/agentenv"
	"github.com/claviger/claviger/cmd/internal/container"
)

const (
	maxAgentConnections = 256
	// agentRestartTime is how long a connection waits for an agent that is down. systemd starts it again after 5 seconds.
	agentRestartTime = 20 * time.Second
)

// waitForAgent reads the agent's token, if the service has opted in. The token stays the same when the agent restarts.
func (l *launch) waitForAgent(ctx context.Context) error {
	if l.service.AgentPort == 0 {
		return nil
	}
	if err := l.waitForFile(ctx, container.AgentTokenFile, "the agent, which needs the cluster"); err != nil {
		return err
	}
	token, err := os.ReadFile(container.AgentTokenFile)
	l.agentToken = string(token)
	return err
}

func (l *launch) agentAddress() string { return fmt.Sprint("127.0.0.1:", l.service.AgentPort) }

// addAgentVariables tells the service where its agent is.
func (l *launch) addAgentVariables(env map[string]string) {
	if l.service.AgentPort != 0 {
		maps.Copy(env, agentenv.Variables("http://"+l.agentAddress(), l.agentToken, func(name string) string { return env[name] }))
	}
}

// startAgentRelay listens in the network namespace of the calling thread, until the process ends. Only the container has that
// namespace's loopback address, so no firewall rule is needed.
func (l *launch) startAgentRelay() error {
	if l.service.AgentPort == 0 {
		return nil
	}
	listener, err := net.Listen("tcp4", l.agentAddress())
	if err != nil {
		return err
	}
	go serveConnections(listener, maxAgentConnections, relayToAgent)
	return nil
}

// relayToAgent copies bytes both ways, until the agent closes the connection. The agent's limits end stalled and idle ones.
func relayToAgent(client net.Conn) error {
	defer client.Close()
	agent, err := dialAgent()
	if err != nil {
		return err
	}
	defer agent.Close()
	go func() {
		_, _ = io.Copy(agent, client) // after an error too, the agent sees the end of the request
		_ = agent.CloseWrite()
	}()
	_, err = io.Copy(client, agent)
	return err
}

func dialAgent() (*net.UnixConn, error) {
	deadline := time.Now().Add(agentRestartTime)
	for {
		conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Net: "unix", Name: container.AgentSocket})
		if err == nil || time.Now().After(deadline) {
			return conn, err
		}
		time.Sleep(pollInterval)
	}
}
