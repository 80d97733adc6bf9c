package logserver

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/cmd/internal/container/logapi"
)

const (
	// recentReports is how many reports of the launchers are searched for each service's last one.
	recentReports = 2000
	// exitCredentials is systemd's exit status for a unit that did not get its credentials.
	exitCredentials = "243"
)

// unitProperties is the output of 'systemctl show' for one unit.
type unitProperties map[string]string

func (s *server) listServices(ctx context.Context, use func(logapi.Service) error) error {
	units, err := s.readUnits(ctx)
	if err != nil {
		return err
	}
	reports, err := s.readLastReports(ctx)
	if err != nil {
		return err
	}
	for _, service := range s.Application.Services {
		if err := use(s.describeService(&service, units[service.Unit()], reports[service.Name])); err != nil {
			return err
		}
	}
	return nil
}

func (s *server) readUnits(ctx context.Context) (map[string]unitProperties, error) {
	args := []string{"show", "--property=Id,ActiveState,SubState,NRestarts,ExecMainStatus,Job"}
	for _, service := range s.Application.Services {
		args = append(args, service.Unit())
	}
	output, err := s.Command(ctx, "systemctl", args...).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("systemctl: %w: %s", err, output)
	}
	units := map[string]unitProperties{}
	for paragraph := range strings.SplitSeq(string(output), "\n\n") {
		unit := unitProperties{}
		for line := range strings.SplitSeq(paragraph, "\n") {
			name, value, _ := strings.Cut(line, "=")
			unit[name] = value
		}
		units[unit["Id"]] = unit
	}
	return units, nil
}

// readLastReports returns what each service's launcher has said last, if the journal still has it.
func (s *server) readLastReports(ctx context.Context) (map[string]string, error) {
	matches := []string{"SYSLOG_IDENTIFIER=" + launcherIdentifier, "_UID=0"}
	for _, service := range s.Application.Services {
		matches = append(matches, "UNIT="+service.Unit())
	}
	reports := map[string]string{}
	err := s.readJournal(ctx, logapi.Query{Tail: recentReports}, matches, func(entry logapi.Entry) error {
		if report, found := strings.CutPrefix(entry.Text, "service "+entry.Source+" "); found {
			reports[entry.Source] = report
		}
		return nil
	})
	return reports, err
}

func (s *server) describeService(service *container.Service, unit unitProperties, lastReport string) logapi.Service {
	meets := func(condition container.Condition) bool {
		_, err := os.Stat(filepath.Join(s.ConditionsDir, service.Name, string(condition)))
		return err == nil
	}
	described := logapi.Service{Name: service.Name, State: unit.state(meets), LastEvent: lastReport}
	described.Restarts, _ = strconv.Atoi(unit["NRestarts"]) // zero for a unit that systemd has not loaded
	described.Restarts += s.readEarlierRestarts(service)
	// Without its credentials, the launcher does not run, and so cannot report.
	if unit["ExecMainStatus"] == exitCredentials {
		described.LastEvent = "did not get its secrets: 'claviger guest logs --system' says why"
	}
	if described.State == "running" && service.HealthCheck != nil {
		described.Health = "not healthy"
		if meets(container.Healthy) {
			described.Health = "healthy"
		}
	}
	return described
}

// readEarlierRestarts returns zero until the launcher has reset systemd's count for the first time.
func (s *server) readEarlierRestarts(service *container.Service) int {
	text, _ := os.ReadFile(filepath.Join(s.ConditionsDir, service.Name, container.EarlierRestartsFile))
	count, _ := strconv.Atoi(string(text))
	return count
}

func (u unitProperties) state(meets func(container.Condition) bool) string {
	active := u["ActiveState"]
	switch {
	case strings.Contains(u["SubState"], "auto-restart"):
		return "restarting"
	case active == "activating":
		return "starting"
	case active == "deactivating":
		return "stopping"
	case active == "failed":
		return "failed"
	case active == "active" && meets(container.Running):
		return "running"
	case active == "active", u["Job"] != "":
		return "waiting"
	case meets(container.Completed):
		return "completed"
	}
	return "stopped"
}
