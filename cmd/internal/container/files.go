package container

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

const unitsDir = "/usr/lib/systemd/system/"

// WriteFiles writes everything that runs the application, except for its packed images, into a directory that becomes part of the
// guest's root. The copies must already be in CopiesDir there. With dev, the firewall also publishes the ports that are DevOnly.
func (a *Application) WriteFiles(rootDir string, dev bool) error {
	files, err := a.generateFiles(dev)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(rootDir, 0o755); err != nil {
		return err
	}
	root, err := os.OpenRoot(rootDir)
	if err != nil {
		return err
	}
	defer root.Close()
	for name, content := range files {
		if err := writeFile(root, "."+name, content); err != nil {
			return err
		}
	}
	for _, s := range a.Services {
		if err := s.createNestedMountPoints(root); err != nil {
			return fmt.Errorf("service %s: %w", s.Name, err)
		}
	}
	// These agents share the sandbox of the guest's own, but not the options that the guest's other services may have given it.
	for _, agent := range a.agentUnits() {
		if err := root.Symlink("../claviger-agent.service", "."+unitsDir+agent.name+".d/10-agent.conf"); err != nil {
			return err
		}
	}
	return nil
}

// agentUnit is a copy of claviger-agent.service with other options.
type agentUnit struct{ name, dropInName, dropIn string }

// agentUnits returns the agents that the application needs. They are separate, so that sealing does not depend on a certificate.
func (a *Application) agentUnits() (units []agentUnit) {
	if a.servesLogs() || slices.ContainsFunc(a.Services, func(s Service) bool { return s.TLS != nil }) {
		units = append(units, agentUnit{tlsUnitName, "20-tls.conf", tlsDropIn()})
	}
	if slices.ContainsFunc(a.Services, func(s Service) bool { return s.AgentPort != 0 }) {
		units = append(units, agentUnit{agentUnitName, "20-listen.conf", agentDropIn()})
	}
	return units
}

// generateFiles returns the contents of the generated files by their paths in the guest.
func (a *Application) generateFiles(dev bool) (map[string]string, error) {
	if err := a.Check(); err != nil {
		return nil, err
	}
	built := *a
	built.Development = dev
	manifest, err := json.MarshalIndent(built, "", "  ")
	if err != nil {
		return nil, err
	}
	files := map[string]string{}
	files[ManifestFile] = string(manifest) + "\n"
	files[FirewallFile] = a.firewall(dev)
	files[unitsDir+"claviger-container-firewall.service"] = firewallUnit
	files[unitsDir+"claviger-container-startup.service"] = startupUnit
	// This is Debian's usual value. Elasticsearch and OpenSearch do not start with the kernel's default.
	files["/usr/lib/sysctl.d/50-containers.conf"] = "vm.max_map_count = 1048576\n"
	// The lines that exceed a rate limit are often the reason of a crash. The journal's size is limited anyway.
	files["/usr/lib/systemd/journald.conf.d/containers.conf"] = "[Journal]\nRateLimitIntervalSec=0\n"
	// DeviceAllow= needs the loop driver before a unit starts. The kernel loads the other modules on demand.
	files["/usr/lib/modules-load.d/containers.conf"] = "loop\n"
	// Without this, systemd-networkd would take the veth devices from their bridges, and run DHCP on them.
	files["/usr/lib/systemd/network/00-containers.network"] = "[Match]\nName=veth*-* claviger*\n\n[Link]\nUnmanaged=yes\n"
	for _, s := range a.Services {
		if !digestPattern.MatchString(s.Image) {
			return nil, fmt.Errorf("service %s: %q is not the digest of an image", s.Name, s.Image)
		}
		files[unitsDir+unitName(s.Name)] = a.serviceUnit(&s)
	}
	if len(a.Secrets()) > 0 {
		files[unitsDir+"claviger-credentials.service.d/containers.conf"] = a.credentialsDropIn()
		files[overridableFile] = strings.Join(a.OverridableVariables(), "\n") + "\n"
	}
	if a.servesLogs() {
		files[unitsDir+logsUnitName] = logsUnit
	}
	for _, agent := range a.agentUnits() {
		files[unitsDir+agent.name] = "# The settings are in " + agent.name + ".d.\n[Unit]\n"
		files[unitsDir+agent.name+".d/"+agent.dropInName] = agent.dropIn
	}
	return files, nil
}

func writeFile(root *os.Root, name, content string) error {
	if err := root.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	return root.WriteFile(name, []byte(content), 0o644)
}

// mountPoint is a path in a container on which something is mounted.
type mountPoint struct {
	target string
	isFile bool
	copyOf string // for a Copy, whose source decides whether it is a file
}

func (s *Service) mountPoints() (points []mountPoint) {
	for _, v := range s.Volumes {
		points = append(points, mountPoint{target: v.Target})
	}
	for _, c := range s.Copies {
		points = append(points, mountPoint{target: c.Target, copyOf: c.Source})
	}
	for _, t := range s.Tmpfs {
		points = append(points, mountPoint{target: t.Target})
	}
	for _, f := range s.Files {
		points = append(points, mountPoint{target: f.Target, isFile: true})
	}
	if s.TLS != nil {
		points = append(points, mountPoint{target: s.TLS.Target})
	}
	return points
}

// createNestedMountPoints prepares mounts inside a copied folder, such as a volume on /code/node_modules. crun cannot create them,
// because the copy is read-only in the guest.
func (s *Service) createNestedMountPoints(root *os.Root) error {
	for _, outer := range s.Copies {
		for _, point := range s.mountPoints() {
			relative, isNested := strings.CutPrefix(path.Clean(point.target), path.Clean(outer.Target)+"/")
			if !isNested {
				continue
			}
			if err := point.create(root, path.Join(".", CopiesDir, outer.Source, relative)); err != nil {
				return fmt.Errorf("cannot mount %s inside %s: %w", point.target, outer.Target, err)
			}
		}
	}
	return nil
}

func (p mountPoint) create(root *os.Root, name string) error {
	if _, err := root.Lstat(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if p.copyOf != "" {
		source, err := root.Stat(path.Join(".", CopiesDir, p.copyOf))
		if err != nil {
			return err
		}
		p.isFile = !source.IsDir()
	}
	if p.isFile {
		return writeFile(root, name, "")
	}
	return root.MkdirAll(name, 0o755)
}
