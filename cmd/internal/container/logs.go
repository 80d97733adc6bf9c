package container

import (
	_ "embed"
	"fmt"
)

// LogPort is the TCP port on which a guest with LogReaders serves 'claviger guest ps' and 'claviger guest logs'.
const LogPort = 7601

// logsUnitName must not begin with "claviger-", for the same reason as the name of a service's unit.
const logsUnitName = "guest-logs.service"

//go:embed static/logs.service
var logsUnit string

// Unit returns the name of the systemd unit that runs the service.
func (s *Service) Unit() string { return unitName(s.Name) }

func (a *Application) servesLogs() bool { return len(a.LogReaders) > 0 }

// CheckLogPortIsFree fails if a service publishes LogPort. The firewall would send the readers to that service.
func (a *Application) CheckLogPortIsFree() error {
	for _, s := range a.Services {
		for _, p := range s.Ports {
			if p.Protocol == "tcp" && p.Published == LogPort {
				return fmt.Errorf("service %s: 'claviger guest logs' needs the port %d/tcp: publish another one", s.Name, LogPort)
			}
		}
	}
	return nil
}
