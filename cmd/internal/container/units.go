package container

import (
	"cmp"
	_ "embed"
	"fmt"
	"math"
	"path"
	"strings"
	"time"
)

var (
	//go:embed static/firewall.nft
	firewallRules string
	//go:embed static/firewall.service
	firewallUnit string
	//go:embed static/container.service
	commonUnitSettings string
	//go:embed static/startup.service
	startupUnit string
)

// The launcher and crun share a service's control group, so its limits include an allowance for them.
const (
	launcherMemory   = 32 << 20
	launcherTasks    = 32
	launcherStopTime = 30 * time.Second
)

// defaultTasks is a service's share of the kernel's limit on threads. Docker sets none, but the guest's own services need a reserve.
const defaultTasks = "80%"

// These exit codes of the launcher override a service's restart policy. The numbers are from sysexits.h.
const (
	ExitTryAgain = 75 // the service's program has not run
	ExitGiveUp   = 69 // it has failed more than MaxRestarts times
)

// These units are copies of claviger-agent.service.
const (
	tlsUnitName   = "claviger-container-tls.service"
	agentUnitName = "claviger-container-agent.service"
)

// unitName must not begin with "claviger-", because the console shows the output of those units to the host.
func unitName(service string) string { return "container-" + service + ".service" }

func (a *Application) serviceUnit(s *Service) string {
	lines := []string{commonUnitSettings, "[Unit]", "Description=Container " + s.Name}
	// The launcher waits for the conditions. With Requires=, one failed start would keep the dependants down until the next boot.
	for _, d := range s.DependsOn {
		lines = append(lines, "After="+unitName(d.Service))
	}
	if len(s.Secrets()) > 0 {
		lines = append(lines, "Wants=claviger-credentials.socket", "After=claviger-credentials.socket")
	}
	if s.TLS != nil {
		lines = append(lines, "Wants="+tlsUnitName, "After="+tlsUnitName)
	}
	if s.AgentPort != 0 {
		lines = append(lines, "Wants="+agentUnitName, "After="+agentUnitName)
	}

	lines = append(lines, "", "[Service]",
		"ExecStart=claviger container "+s.Name,
		"Restart="+string(cmp.Or(s.Restart, RestartOnFailure)),
		fmt.Sprint("RestartForceExitStatus=", ExitTryAgain),
		fmt.Sprint("RestartPreventExitStatus=", ExitGiveUp),
		fmt.Sprintf("TimeoutStopSec=%.0f", (s.GracePeriod()+launcherStopTime).Seconds()),
	)
	for _, secret := range s.Secrets() {
		lines = append(lines, "LoadCredential="+a.CredentialID(secret)+":/run/claviger/credentials")
	}
	lines = append(lines, s.Limits.unitSettings()...)
	return strings.Join(lines, "\n") + "\n"
}

func (l Limits) unitSettings() (lines []string) {
	if l.MemoryBytes > 0 {
		lines = append(lines, fmt.Sprint("MemoryMax=", l.MemoryBytes+launcherMemory))
	}
	if l.CPUs > 0 {
		lines = append(lines, fmt.Sprintf("CPUQuota=%.0f%%", max(1, math.Round(l.CPUs*100))))
	}
	if l.PIDs > 0 {
		lines = append(lines, fmt.Sprint("TasksMax=", l.PIDs+launcherTasks))
	} else {
		lines = append(lines, "TasksMax="+defaultTasks)
	}
	return lines
}

// credentialsDropIn adds the application's secrets to the credentials server. It leaves $OPTIONS to the guest's other services.
func (a *Application) credentialsDropIn() string {
	command := "claviger credentials --require-policy --timeout 15m $OPTIONS"
	for _, secret := range a.Secrets() {
		command += " --secret " + secret + "=" + a.CredentialID(secret)
		if secret == VariablesSecret {
			command += ",merge=" + overridableFile
		}
	}
	return "[Service]\nExecStart=\nExecStart=" + command + "\n"
}

// tlsDropIn turns a copy of the agent's unit into one that only keeps a certificate in AgentDir.
func tlsDropIn() string {
	return `[Unit]
Description=Certificate of the containers

[Service]
Environment="OPTIONS=--files ` + AgentDir + ` --files-only tls"
RuntimeDirectory=
RuntimeDirectory=` + path.Base(AgentDir) + `
RuntimeDirectoryPreserve=no
`
}

// agentDropIn turns a copy of the agent's unit into one that answers on AgentSocket. It serves no stored secrets, because a service
// receives only those that it names.
func agentDropIn() string {
	return `[Unit]
Description=Agent of the containers

[Service]
Environment="OPTIONS=--listen unix://` + AgentSocket + ` --token-file ` + AgentTokenFile + ` --no-secrets"
RuntimeDirectory=
RuntimeDirectory=` + path.Base(agentAPIDir) + `
RuntimeDirectoryMode=0700
`
}
