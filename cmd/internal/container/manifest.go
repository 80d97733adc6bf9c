// Package container describes the containers of a guest image, and generates the files that run them: systemd units, firewall rules
// and the manifest that package launcher reads in the guest. See DESIGN.md.
package container

import (
	"cmp"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"
)

// Paths in the guest.
const (
	// ManifestFile contains the Application as JSON.
	ManifestFile = "/usr/lib/claviger/containers/manifest.json"
	// ImagesDir contains one EROFS file for each image. See ImageFile.
	ImagesDir = "/usr/lib/claviger/containers/images"
	// CopiesDir contains the copies of bind-mounted files and folders.
	CopiesDir = "/usr/lib/claviger/containers/copies"
	// VolumesDir contains one directory for each volume. It is on the encrypted disk.
	VolumesDir = "/srv/volumes"
	// FirewallFile contains the rules for nft.
	FirewallFile = "/usr/lib/claviger/containers/firewall.nft"
	// overridableFile lists the variables that a secret env.NAME may replace, one on each line.
	overridableFile = "/usr/lib/claviger/containers/overridable-variables"
	// AgentDir is where an agent keeps the certificate for the services with TLS.
	AgentDir = "/run/claviger-container-tls"
	// AgentSocket is where another agent answers the services that have an AgentPort, and AgentTokenFile has its token.
	AgentSocket    = agentAPIDir + "/socket"
	AgentTokenFile = agentAPIDir + "/token"
	agentAPIDir    = "/run/claviger-container-agent"
)

// VariablesSecret is the name of the policy's secret whose fields are the secret variables.
const VariablesSecret = "env"

// ImageFile returns the path in the guest of the packed image with a digest such as sha256:1f3a….
func ImageFile(digest string) string {
	return ImagesDir + "/" + strings.TrimPrefix(digest, "sha256:") + ".erofs"
}

// Application is the manifest: the fully resolved description of a guest's containers. It is part of the measured image, which the
// host can read, so it has the names of secrets and never their values. The order of every list affects the measurement.
type Application struct {
	Services []Service `json:"services"`
	Networks []Network `json:"networks"` // all networks that services join, including "default"
	// LogReaders are the public SSH keys that may read the logs. Without any, the guest has no log server.
	LogReaders []string `json:"log_readers,omitempty"`
	// Development lets the launcher name a container's files on the console. WriteFiles sets it.
	Development bool `json:"development,omitempty"`
}

// Network is a bridge in the guest.
type Network struct {
	Name     string `json:"name"`
	Internal bool   `json:"internal,omitempty"` // no traffic to or from outside the guest
	// DockerName is the network's name under Docker, unless that is PROJECT_Name. A guest does not know the project's name.
	DockerName string `json:"docker_name,omitempty"`
}

// Service is one container. The defaults from its image's configuration are already applied.
type Service struct {
	Name       string     `json:"name"`
	Image      string     `json:"image"` // the digest of the image's manifest for linux/amd64, as sha256:HEX
	Args       []Text     `json:"args"`  // the entry point, followed by the command
	Env        []Variable `json:"env,omitempty"`
	User       string     `json:"user,omitempty"`        // USER[:GROUP], as names of the image or as numbers; default root
	WorkingDir string     `json:"working_dir,omitempty"` // default /
	Hostname   string     `json:"hostname,omitempty"`    // default Name
	ReadOnly   bool       `json:"read_only,omitempty"`
	Init       bool       `json:"init,omitempty"`
	CapDrop    []string   `json:"cap_drop,omitempty"`  // such as CHOWN, CAP_CHOWN or ALL
	CapAdd     []string   `json:"cap_add,omitempty"`   // exceptions to CapDrop; never more than a container has by default
	GroupAdd   []string   `json:"group_add,omitempty"` // supplementary groups, as names of the image or as numbers
	// CapIgnored has what cap_add asks for in vain. A program with such a file capability starts without it.
	CapIgnored []string `json:"cap_ignored,omitempty"`

	Volumes []Volume `json:"volumes,omitempty"`
	Copies  []Copy   `json:"copies,omitempty"`
	Tmpfs   []Tmpfs  `json:"tmpfs,omitempty"`
	Files   []File   `json:"files,omitempty"`
	TLS     *TLS     `json:"tls,omitempty"`

	Networks   []Attachment `json:"networks,omitempty"` // without any, the service has only loopback
	Ports      []Port       `json:"ports,omitempty"`
	ExtraHosts []Host       `json:"extra_hosts,omitempty"`
	AgentPort  uint16       `json:"agent_port,omitempty"` // the service reaches the agent at this port of its own loopback address

	DependsOn   []Dependency  `json:"depends_on,omitempty"`
	HealthCheck *HealthCheck  `json:"health_check,omitempty"`
	Restart     Restart       `json:"restart,omitempty"`      // default RestartOnFailure
	MaxRestarts int           `json:"max_restarts,omitempty"` // in one boot; zero is no limit
	StopSignal  string        `json:"stop_signal,omitempty"`  // such as SIGINT, INT or 2; default SIGTERM
	StopGrace   time.Duration `json:"stop_grace,omitempty"`   // default 10 s
	Limits      Limits        `json:"limits,omitzero"`
}

// Variable is an environment variable.
type Variable struct {
	Name  string `json:"name"`
	Value Text   `json:"value"`
	// Optional leaves the variable unset if Value refers to a secret variable that is missing.
	Optional bool `json:"optional,omitempty"`
}

// Volume mounts a directory of the encrypted disk. An empty volume becomes a copy of what the image has at Target.
type Volume struct {
	Name     string `json:"name"` // the directory in VolumesDir; an anonymous volume needs a name that stays the same in each build
	Target   string `json:"target"`
	ReadOnly bool   `json:"read_only,omitempty"`
	NoCopy   bool   `json:"no_copy,omitempty"` // a new volume starts empty
	Exec     bool   `json:"exec,omitempty"`    // programs on the volume can run, although they are not measured
	// DataFolder says that the volume replaces a folder of the host, which its owner would have given to the service's user.
	DataFolder bool `json:"data_folder,omitempty"`
}

// Copy mounts a file or folder of the guest image, read-only.
type Copy struct {
	Source string `json:"source"` // relative to CopiesDir, with slashes
	Target string `json:"target"`
}

// Tmpfs mounts an empty file system in memory.
type Tmpfs struct {
	Target  string   `json:"target"`
	Options []string `json:"options,omitempty"` // as for mount(8): size=, mode=, uid=, gid=, exec, noexec, ro, rw, nosuid, nodev
}

// File is a secret or a config. It is created in memory when the service starts, and mounted read-only.
type File struct {
	Target  string      `json:"target"`            // an absolute path, such as /run/secrets/NAME
	Secret  string      `json:"secret,omitempty"`  // the name of a secret of the policy
	Content Text        `json:"content,omitempty"` // used if Secret is empty
	UID     int         `json:"uid,omitempty"`
	GID     int         `json:"gid,omitempty"`
	Mode    fs.FileMode `json:"mode,omitempty"` // default 0444
}

// TLS mounts a directory with a certificate from the cluster: key.pem, cert.pem, both.pem and bundle.pem.
type TLS struct {
	Target string `json:"target"`
	Signal string `json:"signal,omitempty"` // sent after a renewal; default SIGHUP
}

// Attachment connects a service to a network.
type Attachment struct {
	Network string   `json:"network"`
	Aliases []string `json:"aliases,omitempty"` // in addition to the service's name and host name
}

// Host is an additional line of a service's /etc/hosts.
type Host struct {
	Name    string `json:"name"`
	Address string `json:"address"` // an IP address, or HostGateway
}

// HostGateway stands for the guest's own address, at which a container reaches only the published ports.
const HostGateway = "host-gateway"

// Port publishes a port of a container on the guest's IPv4 addresses.
type Port struct {
	Protocol  string `json:"protocol"` // tcp or udp
	Published uint16 `json:"published"`
	Target    uint16 `json:"target"`
	DevOnly   bool   `json:"dev_only,omitempty"` // bound to loopback in the Compose file, so a production image does not publish it
}

// Dependency delays the start of a service until another one meets a condition.
type Dependency struct {
	Service   string    `json:"service"`
	Condition Condition `json:"condition"`
}

// Condition is a state of a service that others can wait for.
type Condition string

// The conditions have their names from Compose.
const (
	Started   Condition = "service_started"
	Healthy   Condition = "service_healthy"
	Completed Condition = "service_completed_successfully"
)

// Running holds while a service's program runs, whereas Started still holds after it has ended. No service can depend on it.
const Running Condition = "service_running"

// EarlierRestartsFile is beside the files of a service's conditions. It has the number of restarts that systemd no longer counts.
const EarlierRestartsFile = "earlier-restarts"

// HealthCheck is a command that runs in the container. Zero values select Docker's defaults.
type HealthCheck struct {
	Args          []Text        `json:"args"` // CMD-SHELL is already replaced with the shell and -c
	Interval      time.Duration `json:"interval,omitempty"`
	Timeout       time.Duration `json:"timeout,omitempty"`
	StartPeriod   time.Duration `json:"start_period,omitempty"`
	StartInterval time.Duration `json:"start_interval,omitempty"`
	Retries       int           `json:"retries,omitempty"`
}

// Restart says when systemd starts a service again.
type Restart string

// The values are those of systemd's Restart=. Compose's unless-stopped is RestartAlways.
const (
	RestartNever     Restart = "no"
	RestartOnFailure Restart = "on-failure"
	RestartAlways    Restart = "always"
)

// Limits bounds the resources of a service. A zero field sets no limit of its own.
type Limits struct {
	MemoryBytes int64    `json:"memory_bytes,omitempty"`
	CPUs        float64  `json:"cpus,omitempty"`
	PIDs        int64    `json:"pids,omitempty"`
	ShmBytes    int64    `json:"shm_bytes,omitempty"` // default 64 MiB
	Ulimits     []Ulimit `json:"ulimits,omitempty"`
}

// Ulimit is a resource limit of setrlimit(2). A value of -1 means unlimited.
type Ulimit struct {
	Name string `json:"name"` // such as nofile
	Soft int64  `json:"soft"`
	Hard int64  `json:"hard"`
}

// Service returns the service with a name.
func (a *Application) Service(name string) (*Service, error) {
	i := slices.IndexFunc(a.Services, func(s Service) bool { return s.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("there is no service %q", name)
	}
	return &a.Services[i], nil
}

// Images returns the sorted digests of all images.
func (a *Application) Images() []string {
	var digests []string
	for _, s := range a.Services {
		digests = append(digests, s.Image)
	}
	return sortedSet(digests)
}

// Packages returns the Debian packages that the guest needs to run the application.
func (a *Application) Packages() []string {
	packages := []string{"crun", "nftables"}
	if slices.ContainsFunc(a.Services, func(s Service) bool { return s.Init }) {
		packages = append(packages, "catatonit")
	}
	return packages
}

// Secrets returns the sorted names of the policy's secrets that the application needs.
func (a *Application) Secrets() []string {
	var names []string
	for _, s := range a.Services {
		names = append(names, s.Secrets()...)
	}
	return sortedSet(names)
}

// Secrets returns the sorted names of the policy's secrets that the service needs. They include VariablesSecret if it uses a variable.
func (s *Service) Secrets() []string {
	var names []string
	for _, f := range s.Files {
		if f.Secret != "" {
			names = append(names, f.Secret)
		}
	}
	if s.HasVariables() {
		names = append(names, VariablesSecret)
	}
	return sortedSet(names)
}

// HasVariables reports whether the service refers to a secret variable.
func (s *Service) HasVariables() bool { return slices.ContainsFunc(s.texts(), Text.HasVariables) }

// texts returns all settings of the service that may refer to secret variables.
func (s *Service) texts() []Text {
	texts := slices.Clone(s.Args)
	for _, v := range s.Env {
		texts = append(texts, v.Value)
	}
	for _, f := range s.Files {
		texts = append(texts, f.Content)
	}
	if s.HealthCheck != nil {
		texts = append(texts, s.HealthCheck.Args...)
	}
	return texts
}

// OverridableVariables returns the sorted names of the variables that a secret env.NAME replaces. A secret that a service mounts as a
// file replaces none, because other services would then receive it.
func (a *Application) OverridableVariables() []string {
	var names []string
	for _, s := range a.Services {
		for _, text := range s.texts() {
			names = text.appendVariables(names)
		}
	}
	mounted := a.Secrets()
	return slices.DeleteFunc(sortedSet(names), func(name string) bool { return slices.Contains(mounted, VariablesSecret+"."+name) })
}

// GracePeriod returns how long the service may take to stop before it is killed.
func (s *Service) GracePeriod() time.Duration { return cmp.Or(s.StopGrace, 10*time.Second) }

// CredentialID returns the name under which systemd passes a secret to the launcher. The secret's own name may be too long for that,
// or contain slashes.
func (a *Application) CredentialID(secret string) string {
	return fmt.Sprint("container-", slices.Index(a.Secrets(), secret))
}

func sortedSet(list []string) []string {
	slices.Sort(list)
	return slices.Compact(list)
}
