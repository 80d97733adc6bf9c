package compose

import (
	"cmp"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/claviger/claviger/cmd/claviger/internal/compose/images"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// service is what the Compose file says about a service. withImage adds the defaults of its image.
type service struct {
	base   container.Service
	where  string // services.NAME
	image  string
	pinned string // the digest in the image's name, if it has one

	entrypoint, command []container.Text      // nil keeps the image's
	health              container.HealthCheck // Args still begins with CMD, CMD-SHELL or NONE
	writableFolders     []string              // the targets of bind-mounted folders without :ro
}

func (p *Project) translateService(config types.ServiceConfig) *service {
	s := &service{where: "services." + config.Name, image: config.Image}
	s.base = container.Service{
		Name:       config.Name,
		Env:        p.translateEnvironment(config, s.where),
		User:       config.User,
		WorkingDir: config.WorkingDir,
		Hostname:   config.Hostname,
		ReadOnly:   config.ReadOnly,
		Init:       valueOrZero(config.Init),
		CapDrop:    config.CapDrop,
		GroupAdd:   config.GroupAdd,
		ExtraHosts: p.translateHosts(config.ExtraHosts, s.where+".extra_hosts"),
		Networks:   translateAttachments(config),
		Ports:      p.translatePorts(config.Ports, s.where+".ports"),
		DependsOn:  p.translateDependencies(config.DependsOn, s.where+".depends_on"),
		StopSignal: config.StopSignal,
		StopGrace:  time.Duration(valueOrZero(config.StopGracePeriod)),
		Limits:     translateLimits(config),
	}
	s.base.TLS, s.base.AgentPort = p.translateExtension(config.Extensions["x-claviger"], s.where+".x-claviger")
	s.base.CapAdd, s.base.CapIgnored = p.translateAddedCapabilities(config, s.where+".cap_add")
	s.base.Restart, s.base.MaxRestarts = p.translateRestart(cmp.Or(config.Restart, p.defaultRestart(config.Name)), s.where+".restart")
	if policy := valueOrZero(config.Deploy).RestartPolicy; policy != nil { // which takes precedence in Docker too
		s.base.Restart, s.base.MaxRestarts = p.translateRestartPolicy(policy, s.where+".deploy.restart_policy")
	}
	s.entrypoint = p.translateCommand(config.Entrypoint, s.where+".entrypoint")
	s.command = p.translateCommand(config.Command, s.where+".command")
	s.health = p.translateHealthCheck(valueOrZero(config.HealthCheck), s.where+".healthcheck")
	p.translateMounts(s, config)
	for _, variable := range s.base.Env {
		p.checkLiteralVariable(variable, s.where+".environment", useVariable)
	}

	var err error
	s.pinned, err = images.PinnedDigest(config.Image)
	if err != nil {
		p.report.refuse(s.where+".image", "%v", err)
	}
	p.checkValues(s, config)
	return s
}

// harmlessSecurityOption matches what holds for every container anyway. A guest has neither AppArmor nor SELinux.
var harmlessSecurityOption = lazyregexp.New(`^(no-new-privileges([:=]true)?|apparmor[:=]unconfined|label[:=]disable)$`)

// tuningSysctl matches the settings that only affect performance, IPv6, or low ports, which any user of a container may bind.
var tuningSysctl = lazyregexp.New(`^net\.(core\.somaxconn|ipv6\.conf\.\w+\.disable_ipv6|` +
	`ipv4\.(ip_unprivileged_port_start|ip_local_port_range|tcp_(keepalive_\w+|max_syn_backlog|syncookies|tw_reuse|fin_timeout)))$`)

// checkValues judges the keys that a guest supports only with some values.
func (p *Project) checkValues(s *service, config types.ServiceConfig) {
	for _, option := range config.SecurityOpt {
		if !harmlessSecurityOption.MatchString(option) {
			p.report.refuse(s.where+".security_opt", "every container has no-new-privileges and a fixed seccomp filter; remove %s", option)
		}
	}
	for _, name := range sortedKeys(config.Sysctls) {
		if tuningSysctl.MatchString(name) {
			p.report.warn(s.where+".sysctls", "%s is ignored, because all containers have the same kernel settings", name)
		} else {
			p.report.refuse(s.where+".sysctls", "all containers have the same kernel settings; remove %s", name)
		}
	}
	if config.NetworkMode != "" && config.NetworkMode != "none" {
		p.report.refuse(s.where+".network_mode", "each service has its own network namespace behind the firewall; use ports and networks")
	}
	if !slices.Contains([]string{"", "linux", "amd64", "linux/amd64", "linux/x86_64"}, config.Platform) {
		p.report.refuse(s.where+".platform", "a guest runs only linux/amd64")
	}
	if config.GetScale() != 1 {
		p.report.refuse(s.where, "it asks for %d replicas, but %s", config.GetScale(), oneContainer)
	}
}

// translateAddedCapabilities handles those that files often add, but that a service can do without. Application.Check refuses all
// others that containers do not have by default.
func (p *Project) translateAddedCapabilities(config types.ServiceConfig, where string) (added, ignored []string) {
	for _, name := range config.CapAdd {
		switch strings.TrimPrefix(strings.ToUpper(name), "CAP_") {
		case "DAC_READ_SEARCH": // with open_by_handle_at(2), it would reach the volumes of other services
			if !canWriteAnyFile(config) {
				p.report.refuse(where, "no container gets %s; remove it, or replace it with DAC_OVERRIDE if root may also write all of the container's files", name)
				continue
			}
			p.report.warn(where, "instead of %s, the service gets DAC_OVERRIDE, with which root can read and also write the container's files", name)
			added = append(added, "DAC_OVERRIDE")
		case "AUDIT_WRITE", "IPC_LOCK", "MKNOD", "NET_RAW", "SYS_NICE":
			p.report.warn(where, "%s is ignored, because no container gets it; check that the service works without it", name)
			ignored = append(ignored, name)
		default:
			added = append(added, name)
		}
	}
	return added, ignored
}

// canWriteAnyFile reports whether root keeps a capability with which it can get write access to other users' files.
func canWriteAnyFile(config types.ServiceConfig) bool {
	withheld := func(name string) bool { return !container.IsGrantedCapability(name) }
	s := container.Service{CapDrop: config.CapDrop, CapAdd: slices.DeleteFunc(slices.Clone(config.CapAdd), withheld)}
	kept, _ := s.Capabilities() // Application.Check reports an unknown name
	return slices.ContainsFunc(kept, func(name string) bool {
		return slices.Contains([]string{"CAP_DAC_OVERRIDE", "CAP_CHOWN", "CAP_FOWNER", "CAP_SETUID"}, name)
	})
}

func valueOrZero[T any](pointer *T) (value T) {
	if pointer != nil {
		return *pointer
	}
	return value
}

func (p *Project) translateHealthCheck(config types.HealthCheckConfig, where string) container.HealthCheck {
	if config.Disable {
		config.Test = []string{"NONE"}
	}
	if len(config.Test) == 1 && config.Test[0] != "NONE" {
		p.report.refuse(where, "the test has no command")
	}
	return container.HealthCheck{
		Args:          p.translateCommand(config.Test, where),
		Interval:      time.Duration(valueOrZero(config.Interval)),
		Timeout:       time.Duration(valueOrZero(config.Timeout)),
		StartPeriod:   time.Duration(valueOrZero(config.StartPeriod)),
		StartInterval: time.Duration(valueOrZero(config.StartInterval)),
		Retries:       int(min(valueOrZero(config.Retries), math.MaxInt32)),
	}
}

// defaultRestart returns Docker's default for a job whose completion another service awaits, because a half-done migration may not
// be safe to repeat. Other services start again, because nobody can log in to do that.
func (p *Project) defaultRestart(name string) string {
	for _, other := range p.model.Services {
		if other.DependsOn[name].Condition == types.ServiceConditionCompletedSuccessfully {
			return "no"
		}
	}
	return "on-failure"
}

func (p *Project) translateRestart(policy, where string) (restart container.Restart, maxRestarts int) {
	switch policy {
	case "on-failure":
		return container.RestartOnFailure, 0
	case "no":
		return container.RestartNever, 0
	case "always", "unless-stopped":
		return container.RestartAlways, 0
	}
	count, found := strings.CutPrefix(policy, "on-failure:")
	limit, err := strconv.ParseUint(count, 10, 16)
	if !found || err != nil {
		p.report.refuse(where, "expected no, always, unless-stopped, on-failure or on-failure:COUNT")
	}
	return container.RestartOnFailure, int(limit)
}

func (p *Project) translateRestartPolicy(policy *types.RestartPolicy, where string) (restart container.Restart, maxRestarts int) {
	attempts := int(min(valueOrZero(policy.MaxAttempts), math.MaxUint16))
	switch policy.Condition {
	case "none", "no":
		return container.RestartNever, 0
	case "on-failure":
		return container.RestartOnFailure, attempts
	case "", "any", "always", "unless-stopped":
		if attempts > 0 {
			p.report.warn(where+".max_attempts", "ignored, because it applies only to the condition on-failure")
		}
	default:
		p.report.refuse(where+".condition", "expected none, on-failure or any")
	}
	return container.RestartAlways, 0
}

func translateLimits(config types.ServiceConfig) container.Limits {
	deployed := valueOrZero(valueOrZero(config.Deploy).Resources.Limits)
	cpus := float64(cmp.Or(config.CPUS, float32(deployed.NanoCPUs)))
	limits := container.Limits{
		MemoryBytes: max(0, int64(cmp.Or(config.MemLimit, deployed.MemoryBytes))), // -1 means no limit
		CPUs:        max(0, math.Round(cpus*1000)/1000),
		PIDs:        max(0, cmp.Or(config.PidsLimit, deployed.Pids)),
		ShmBytes:    max(0, int64(config.ShmSize)),
	}
	for _, name := range sortedKeys(config.Ulimits) {
		limit := valueOrZero(config.Ulimits[name])
		soft := cmp.Or(limit.Single, limit.Soft)
		hard := cmp.Or(limit.Single, limit.Hard)
		limits.Ulimits = append(limits.Ulimits, container.Ulimit{Name: name, Soft: int64(soft), Hard: int64(hard)})
	}
	return limits
}

func (p *Project) translateDependencies(config types.DependsOnConfig, where string) []container.Dependency {
	var dependencies []container.Dependency
	for _, name := range sortedKeys(config) {
		if _, enabled := p.model.Services[name]; !enabled {
			if _, exists := p.model.DisabledServices[name]; !exists {
				p.report.refuse(where, "%s is an undefined service", name)
			} else if config[name].Required {
				p.report.refuse(where, "%s has a profile that is not selected; pass it with --profile", name)
			}
			continue
		}
		if !config[name].Required {
			p.report.warn(where+"."+name+".required", "ignored, because a service waits for each dependency that is part of the guest")
		}
		dependencies = append(dependencies, container.Dependency{Service: name, Condition: container.Condition(config[name].Condition)})
	}
	return dependencies
}

func translateAttachments(config types.ServiceConfig) []container.Attachment {
	var attachments []container.Attachment
	for _, name := range sortedKeys(config.Networks) {
		aliases := slices.Clone(valueOrZero(config.Networks[name]).Aliases)
		if config.ContainerName != "" {
			aliases = append(aliases, config.ContainerName)
		}
		attachments = append(attachments, container.Attachment{Network: name, Aliases: aliases})
	}
	return attachments
}

// addLinkAliases handles "links: [SERVICE:ALIAS]". compose-go has already turned each link into a dependency.
func (p *Project) addLinkAliases() {
	owners := map[string]string{}
	byName := map[string]*service{}
	for _, s := range p.services {
		owners[s.base.Name] = s.base.Name
		byName[s.base.Name] = s
	}
	for _, s := range p.services {
		for _, link := range p.model.Services[s.base.Name].Links {
			name, alias, hasAlias := strings.Cut(link, ":")
			switch {
			case !hasAlias || byName[name] == nil || owners[alias] == name:
			case owners[alias] != "":
				p.report.refuse(s.where+".links", "%s already stands for %s, and in a guest an alias holds for the whole network", alias, owners[alias])
			default:
				owners[alias] = name
				attachments := byName[name].base.Networks
				for i := range attachments {
					attachments[i].Aliases = append(attachments[i].Aliases, alias)
				}
			}
		}
	}
}

func (p *Project) translateHosts(list types.HostsList, where string) []container.Host {
	var hosts []container.Host
	for _, name := range sortedKeys(list) {
		for _, address := range list[name] {
			if address == container.HostGateway {
				p.report.warn(where, "%s is the guest itself, where a service reaches only the published ports", name)
			}
			hosts = append(hosts, container.Host{Name: name, Address: address})
		}
	}
	return hosts
}

func (p *Project) translateNetworks() []container.Network {
	var networks []container.Network
	for _, name := range sortedKeys(p.model.Networks) {
		config := p.model.Networks[name]
		if config.Driver != "" && config.Driver != "bridge" {
			p.report.refuse("networks."+name+".driver", plainBridge)
		}
		networks = append(networks, container.Network{Name: name, Internal: config.Internal, DockerName: p.findDockerName(name)})
	}
	return networks
}

// findDockerName returns a network's name under Docker, or "" if that begins with the project's name. The model lacks these keys,
// so that a variable in them needs no value.
func (p *Project) findDockerName(network string) string {
	var name, externalName string
	for _, d := range p.documents {
		keys := asMapping(asMapping(d.content["networks"])[network])
		if external := keys["external"]; external == true || asMapping(external) != nil {
			oldSyntax, _ := asMapping(external)["name"].(string)
			externalName = cmp.Or(oldSyntax, network)
		}
		if text, isText := keys["name"].(string); isText {
			name = text
		}
	}
	name = cmp.Or(name, externalName)
	if strings.Contains(name, "$") {
		p.report.warn("networks."+network+".name", "it has a variable, so SERVICE.NETWORK may not resolve in the guest; use the services' plain names")
		return ""
	}
	return name
}

func (p *Project) translatePorts(configs []types.ServicePortConfig, where string) []container.Port {
	var ports []container.Port
	for _, config := range configs {
		address, err := netip.ParseAddr(cmp.Or(config.HostIP, "0.0.0.0"))
		if err != nil || (!address.IsUnspecified() && !address.IsLoopback()) {
			p.report.refuse(where, "cannot bind to %s, because the host chooses the guest's address; remove the address", config.HostIP)
			continue
		}
		published, err := strconv.ParseUint(cmp.Or(config.Published, "0"), 10, 16)
		if err != nil || config.Target > math.MaxUint16 {
			p.report.refuse(where, "cannot publish %d as %s; give each port one number from 1 to 65535", config.Target, config.Published)
			continue
		}
		port := container.Port{Protocol: config.Protocol, Published: uint16(published), Target: uint16(config.Target), DevOnly: address.IsLoopback()}
		if published == 0 {
			p.report.warn(where, "%d is not published, because nobody could look up a random port; to publish it, write %[1]d:%[1]d", config.Target)
		} else if !slices.Contains(ports, port) { // files often list a port for both IPv4 and IPv6
			ports = append(ports, port)
		}
	}
	return ports
}
