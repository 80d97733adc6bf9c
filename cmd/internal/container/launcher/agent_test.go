//go:build linux

package launcher

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// startEchoAgent stands in for the agent. It answers with the request's token and body.
func startEchoAgent(t *testing.T) *http.Server {
	listener, err := net.Listen("unix", container.AgentSocket)
	must(t, err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the caller checks the response
		fmt.Fprintf(w, "the agent got %s with %s\n", body, r.Header.Get("Authorization"))
	})}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { server.Close() })
	return server
}

func TestOnlyOptedInServicesReachTheAgent(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	const call = `call() { busybox wget -qO- --header "Authorization: $CLAVIGER_AGENT_TOKEN" --post-data "$1" "${2:-$CLAVIGER_AGENT}"; }
		`
	network := []container.Attachment{{Network: "default"}}
	ownVault := []container.Variable{{Name: "VAULT_ADDR", Value: container.Literal("https://vault.example")}}
	installApplication(t, &container.Application{
		Networks: []container.Network{{Name: "default"}},
		Services: []container.Service{{
			Name: "app", User: "app", AgentPort: 8200, Networks: network,
			Args: shellArgs(call + `echo "vault $VAULT_ADDR $VAULT_TOKEN"; call first; trap 'echo calling; call second' HUP` + idle),
		}, {
			Name: "offline", AgentPort: 80, Env: ownVault,
			Args: shellArgs(call + `echo "vault $VAULT_ADDR [$VAULT_TOKEN]"; call third`),
		}, {
			Name: "other", Networks: network,
			Args: shellArgs(call + `echo "variables [$CLAVIGER_AGENT$CLAVIGER_AGENT_TOKEN$VAULT_TOKEN]"
				call x http://127.0.0.1:8200; call x http://app:8200; ls ` + container.AgentSocket + `; true`),
		}},
	}, nil)

	app := startService(t, "app").expectOutput("waits for the agent")
	must(t, os.Mkdir(filepath.Dir(container.AgentSocket), 0o700))
	agent := startEchoAgent(t)
	runShell(t, `printf %s "$1" >"$2.new" && mv "$2.new" "$2"`, canary, container.AgentTokenFile)
	app.expectOutput("vault http://127.0.0.1:8200 "+canary, "the agent got first with "+canary, "ready")
	startService(t, "offline").expectOutput("vault https://vault.example []", "the agent got third with "+canary, "completed")
	startService(t, "other").expectOutput("variables []", "(127.0.0.1): Connection refused", "(172.17.0.2): Connection refused", "No such file", "completed")
	for _, address := range []string{"127.0.0.1:8200", "172.17.0.2:8200"} {
		if conn, err := net.Dial("tcp", address); err == nil {
			conn.Close()
			t.Errorf("a process outside the container can connect to %s", address)
		}
	}

	// A call waits while the agent restarts.
	must(t, agent.Close())
	runShell(t, `kill -HUP "$1"`, pidOf(t, "app"))
	app.expectOutput("calling")
	startEchoAgent(t)
	app.expectOutput("the agent got second").stopService()
}
