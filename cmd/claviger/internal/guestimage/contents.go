package guestimage

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/compose"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/container"
)

// contents says what a guest runs, and what it needs.
type contents struct {
	Services []string        `json:"services"`
	Packages []string        `json:"packages"`
	Ports    []publishedPort `json:"ports"`
	Secrets  []neededSecret  `json:"secrets"`

	compose.Summary
	AgentUsers   []string        `json:"agent_users,omitempty"` // the services that can obtain keys from the agent
	LogReaders   []string        `json:"log_readers,omitempty"`
	DroppedPorts []publishedPort `json:"dropped_ports,omitempty"` // on loopback, so only development has them
	Weakenings   []string        `json:"weakenings,omitempty"`

	noExecMounts []string // the path and service of each mounted volume from which no program can run
}

func (f *folder) describeContents() contents {
	c := contents{
		Services: []string{},
		Packages: append([]string{}, f.settings.words("packages")...),
		Ports:    f.publishedPorts(),
		Secrets:  f.neededSecrets(),
	}
	for _, service := range f.application().Services {
		c.Services = append(c.Services, service.Name)
		if service.AgentPort != 0 {
			c.AgentUsers = append(c.AgentUsers, service.Name)
		}
		for _, p := range service.Ports {
			if p.DevOnly && !f.development {
				c.DroppedPorts = append(c.DroppedPorts, publishedPort{p.Published, p.Protocol, service.Name})
			}
		}
		for _, volume := range service.Volumes {
			if !volume.Exec {
				c.noExecMounts = append(c.noExecMounts, fmt.Sprintf("%s (%s)", volume.Target, service.Name))
			}
		}
	}
	if f.project != nil {
		c.Summary = f.project.Summarize()
	}
	c.LogReaders = f.application().LogReaders
	c.Weakenings = f.listWeakenings(c.Unchecked)
	return c
}

// listWeakenings names the settings that turn off one of the guest's defences.
func (f *folder) listWeakenings(unchecked []string) []string {
	var list []string
	if slices.Contains(f.settings.words("console_logs"), "all") {
		list = append(list, "console_logs = all: the host can read the output of all services")
	}
	for _, name := range f.settings.words("allow") {
		list = append(list, "allow = "+name+": exempt from the checks of the image")
	}
	for _, name := range f.settings.words("keep") {
		list = append(list, "keep = "+name+": the build would otherwise disable it")
	}
	for _, option := range f.settings.words("disk_options") {
		if strings.Contains(option, "unsafe") {
			list = append(list, "disk_options = "+option)
		}
	}
	if len(unchecked) > 0 {
		list = append(list, "x-claviger.public: not checked for secrets: "+strings.Join(unchecked, ", "))
	}
	for _, service := range f.application().Services {
		for _, volume := range service.Volumes {
			if volume.Exec {
				list = append(list, fmt.Sprintf("exec: %s can run programs from the volume %s, which is not measured", service.Name, volume.Name))
			}
		}
	}
	return list
}

func (c contents) printSummary(table cli.Rows) {
	if len(c.Files) > 1 {
		table.Add("compose files", "%s", strings.Join(c.Files, ", "))
	}
	if len(c.Profiles) > 0 {
		table.Add("profiles", "%s", strings.Join(c.Profiles, ", "))
	}
	for _, image := range c.Images {
		name, _, _ := strings.Cut(image.Image, "@")
		table.Add("container image", "%s (%s)", strings.TrimSpace(fmt.Sprintf("%s %.19s", name, image.Digest)), image.Service)
	}
	for _, name := range slices.Sorted(maps.Keys(c.PublicValues)) {
		if value := c.PublicValues[name]; value != "" {
			table.Add("public value", "%s=%s", name, value)
		}
	}
	if len(c.Copies) > 0 {
		table.Add("public files", "%s", strings.Join(c.Copies, ", "))
	}
	for _, source := range slices.Sorted(maps.Keys(c.DataFolders)) {
		table.Add("data folder", "%s is the volume %s", source, c.DataFolders[source])
	}
}

func (c contents) printText(w io.Writer) {
	table := cli.Rows{W: w}
	if len(c.Services) > 0 {
		table.Add("services", "%s", strings.Join(c.Services, ", "))
	}
	if len(c.Packages) > 0 {
		table.Add("packages", "%s", strings.Join(c.Packages, ", "))
	}
	c.printSummary(table)
	for _, port := range c.Ports {
		table.Add("published port", "%s", port)
	}
	for _, port := range c.DroppedPorts {
		table.Add("dropped port", "%s, because it is bound to loopback", port)
	}
	for _, secret := range c.Secrets {
		text := secret.Name
		if len(secret.Variables) > 0 {
			text += ", with " + strings.Join(secret.Variables, ", ")
		}
		if len(secret.Optional) > 0 {
			text += "; optional: " + strings.Join(secret.Optional, ", ")
		}
		table.Add("secret", "%s", text)
	}
	if len(c.AgentUsers) > 0 {
		table.Add("agent", "%s can seal, and obtain keys and tokens", strings.Join(c.AgentUsers, ", "))
	}
	for _, key := range c.LogReaders {
		table.Add("log reader", "%s, on port %d", key, container.LogPort)
	}
	for _, weakening := range c.Weakenings {
		table.Add("weakened by", "%s", weakening)
	}
	if len(c.noExecMounts) > 0 {
		fmt.Fprintf(w, "\nPrograms cannot run from %s.\n", strings.Join(c.noExecMounts, ", "))
		fmt.Fprintln(w, "A mount with Git hooks or plugins needs 'x-claviger: {exec: true}', or its service may skip them without an error.")
	}
	if len(c.Ports) > 0 {
		fmt.Fprintln(w, "\nThe host can connect to published ports and read their traffic, so they need TLS and authentication.")
	} else if len(c.DroppedPorts) > 0 {
		fmt.Fprintln(w, "\nNo service is reachable in production. To publish a port, remove its loopback address.")
	}
}
