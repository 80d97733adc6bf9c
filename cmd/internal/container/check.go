package container

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/api"
)

const (
	maxServices = 250 // each has an address in a /24
	maxNetworks = 250 // each is a /24 of one /16
	maxSecrets  = 64  // the limit of 'claviger credentials'
	// maxServiceName leaves room for the unit's name in the socket address with which systemd asks for a credential.
	maxServiceName = 48
	maxHostname    = 64
	maxName        = 253
)

var (
	namePattern   = lazyregexp.New(`^[A-Za-z0-9_][A-Za-z0-9_.-]*$`)
	digestPattern = lazyregexp.New(`^sha256:[0-9a-f]{64}$`)
	tmpfsPattern  = lazyregexp.New(`^((size|nr_inodes)=\d+[kKmMgG%]?|mode=[0-7]+|[ug]id=\d+|exec|noexec|ro|rw|nosuid|nodev|noatime)$`)
)

// Check reports everything that would keep the application from running, with one line for each problem. It does not need the
// images, so it accepts a service that still lacks its digest, its command or its image's health check.
func (a *Application) Check() error {
	if len(a.Services) > maxServices || len(a.Networks) > maxNetworks {
		return fmt.Errorf("a guest can have at most %d services and %d networks", maxServices, maxNetworks)
	}
	problems := slices.Concat(a.checkSecrets(), a.checkPublishedPorts())
	dependants := a.directDependants()
	for i := range a.Services {
		s := &a.Services[i]
		for _, err := range slices.Concat(s.checkProcess(), s.checkMounts(), a.checkNetworks(s), a.checkDependencies(s, dependants)) {
			if err != nil {
				problems = append(problems, fmt.Errorf("service %s: %w", s.Name, err))
			}
		}
	}
	return errors.Join(problems...)
}

// checkName accepts only names that need no quoting in a unit, a hosts file or a path.
func checkName(kind, name string, maxLength int) error {
	if !namePattern.MatchString(name) || len(name) > maxLength {
		return fmt.Errorf("the %s %q is not valid: use up to %d letters, digits, '_', '.' and '-', and do not begin with '.' or '-'", kind, name, maxLength)
	}
	return nil
}

func (a *Application) checkSecrets() (problems []error) {
	secrets := a.Secrets()
	if len(secrets) > maxSecrets {
		problems = append(problems, fmt.Errorf("the services use %d secrets, but the limit is %d", len(secrets), maxSecrets))
	}
	for _, name := range secrets {
		problems = append(problems, api.CheckSecretName(name))
	}
	return problems
}

func (a *Application) checkPublishedPorts() (problems []error) {
	if a.servesLogs() {
		problems = append(problems, a.CheckLogPortIsFree())
	}
	owners := map[string]string{}
	for _, s := range a.Services {
		for _, p := range s.Ports {
			port := fmt.Sprintf("%d/%s", p.Published, p.Protocol)
			knownProtocol := p.Protocol == "tcp" || p.Protocol == "udp"
			if !knownProtocol || p.Published == 0 || p.Target == 0 {
				problems = append(problems, fmt.Errorf("service %s: cannot publish %s: use tcp or udp, and ports from 1 to 65535", s.Name, port))
			}
			if owner, taken := owners[port]; taken {
				problems = append(problems, fmt.Errorf("service %s: the port %s is already published by %s", s.Name, port, owner))
			}
			owners[port] = s.Name
			if p.Protocol == "tcp" && p.Target == s.AgentPort {
				problems = append(problems, fmt.Errorf("service %s: the agent cannot have the port %d, which the service publishes: "+
					"choose another port for x-claviger.agent", s.Name, p.Target))
			}
		}
	}
	return problems
}

func (s *Service) checkProcess() []error {
	_, stopErr := s.StopSignalNumber()
	_, capabilitiesErr := s.Capabilities()
	problems := []error{checkName("name", s.Name, maxServiceName), stopErr, capabilitiesErr}
	if s.Image != "" && len(s.Args) == 0 {
		problems = append(problems, errors.New("its image has no command: add 'command'"))
	}
	if !slices.Contains([]Restart{"", RestartNever, RestartOnFailure, RestartAlways}, s.Restart) {
		problems = append(problems, fmt.Errorf("unknown restart policy %q", s.Restart))
	}
	if s.TLS != nil {
		_, err := s.TLS.SignalNumber()
		problems = append(problems, err)
	}
	for _, v := range s.Env {
		if v.Name == "" || strings.ContainsAny(v.Name, "=\x00") {
			problems = append(problems, fmt.Errorf("%q is not a valid name for a variable", v.Name))
		}
	}
	for _, limit := range s.Limits.Ulimits {
		if !slices.Contains(ulimitNames, limit.Name) {
			problems = append(problems, fmt.Errorf("unknown ulimit %q", limit.Name))
		}
		if uint64(limit.Soft) > uint64(limit.Hard) { // -1 becomes the largest value
			problems = append(problems, fmt.Errorf("the soft ulimit %q is above the hard one", limit.Name))
		}
	}
	return problems
}

func (s *Service) checkMounts() (problems []error) {
	for _, v := range s.Volumes {
		problems = append(problems, checkName("volume name", v.Name, maxName))
	}
	for _, c := range s.Copies {
		if !fs.ValidPath(c.Source) {
			problems = append(problems, fmt.Errorf("the copy %q is outside %s", c.Source, CopiesDir))
		}
	}
	for _, t := range s.Tmpfs {
		for _, option := range t.Options {
			if !tmpfsPattern.MatchString(option) {
				problems = append(problems, fmt.Errorf("the tmpfs option %q is not supported: use size=, mode=, uid=, gid= or exec", option))
			}
		}
	}
	seen := map[string]bool{}
	for _, point := range s.mountPoints() {
		target := path.Clean(point.target)
		if !path.IsAbs(target) || target == "/" {
			problems = append(problems, fmt.Errorf("cannot mount on %q: use an absolute path other than /", point.target))
		}
		if seen[target] {
			problems = append(problems, fmt.Errorf("two mounts have the target %q", target))
		}
		seen[target] = true
	}
	return problems
}

func (a *Application) checkNetworks(s *Service) (problems []error) {
	if s.Hostname != "" {
		problems = append(problems, checkName("host name", s.Hostname, maxHostname))
	}
	for _, attachment := range s.Networks {
		if !slices.ContainsFunc(a.Networks, func(n Network) bool { return n.Name == attachment.Network }) {
			problems = append(problems, fmt.Errorf("there is no network %q", attachment.Network))
		}
		for _, alias := range attachment.Aliases {
			problems = append(problems, checkName("alias", alias, maxName))
		}
	}
	for _, host := range s.ExtraHosts {
		problems = append(problems, checkName("extra host", host.Name, maxName))
		address, err := netip.ParseAddr(host.Address)
		isAddress := err == nil && address.Zone() == ""
		if !isAddress && host.Address != HostGateway {
			problems = append(problems, fmt.Errorf("extra_hosts: %q is neither an IP address nor %s", host.Address, HostGateway))
		}
	}
	_, hasUplink := a.Uplink(s)
	if len(s.Ports) > 0 && !hasUplink {
		problems = append(problems, errors.New("it publishes ports, but has only internal networks or none: add a network that is not internal"))
	}
	return problems
}

func (a *Application) checkDependencies(s *Service, dependants map[string][]string) (problems []error) {
	waitsForService := map[string]bool{}
	markDependants(s.Name, dependants, waitsForService)
	for _, d := range s.DependsOn {
		other, err := a.Service(d.Service)
		switch {
		case err != nil:
			problems = append(problems, fmt.Errorf("depends_on: %w", err))
		case !slices.Contains([]Condition{Started, Healthy, Completed}, d.Condition):
			problems = append(problems, fmt.Errorf("depends_on: unknown condition %q", d.Condition))
		case d.Condition == Healthy && other.Image != "" && other.HealthCheck == nil:
			problems = append(problems, fmt.Errorf("it waits for %s to become healthy, but that service has no health check: add 'healthcheck'", other.Name))
		case waitsForService[other.Name]:
			problems = append(problems, fmt.Errorf("its dependency on %s forms a cycle", other.Name))
		}
	}
	return problems
}

// directDependants maps the name of each service to those that have it in DependsOn.
func (a *Application) directDependants() map[string][]string {
	dependants := map[string][]string{}
	for _, s := range a.Services {
		for _, d := range s.DependsOn {
			dependants[d.Service] = append(dependants[d.Service], s.Name)
		}
	}
	return dependants
}

// markDependants marks the services that wait for the named one, directly or through others.
func markDependants(name string, dependants map[string][]string, marked map[string]bool) {
	for _, dependant := range dependants[name] {
		if !marked[dependant] {
			marked[dependant] = true
			markDependants(dependant, dependants, marked)
		}
	}
}
