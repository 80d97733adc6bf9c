package fn

import (
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/fnsettings"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

// fnSettings holds the settings in project.yaml that the owner signs together with the code.
type fnSettings struct {
	Data      string            `yaml:"data"`      // which code can read the stored data: "project", "code" or "sealed"
	Continues []string          `yaml:"continues"` // the hashes of code whose data this code takes over, or sharedData
	Discards  []string          `yaml:"discards"`  // the hashes of code whose data is deleted, or sharedData
	Fetch     []string          `yaml:"fetch"`     // origins that functions may call
	Limits    fnsettings.Limits `yaml:"limits"`    // the limits that the project needs above the defaults
	Logs      string            `yaml:"logs"`      // "owner" lets the owner read the logs of calls whose callers consent

	Schedules []fnSchedule `yaml:"schedules"` // calls that the runtime makes by itself
	Callers   []fnCaller   `yaml:"callers"`   // who may call the project

	OpenToAnyCaller bool `yaml:"open_to_any_caller"` // instead of Callers: anybody may call, including the host
}

// sharedData is used in a list of code hashes to name the data that all code of a project shares. It corresponds to the
// zero client.CodeHash.
const sharedData = "project"

// toSettings validates s and converts it to the settings that the runtime enforces. Errors name the file and the
// invalid key.
func (s *fnSettings) toSettings(file string) (out client.Settings, err error) {
	out.Data = s.Data
	out.Fetch = s.Fetch
	out.Logs = s.Logs
	out.Continues, err = parseCodeHashes(file+": continues", s.Continues)
	if err != nil {
		return out, err
	}
	out.Discards, err = parseCodeHashes(file+": discards", s.Discards)
	if err != nil {
		return out, err
	}
	out.Limits, err = s.Limits.Parse(file)
	if err != nil {
		return out, err
	}
	for i, schedule := range s.Schedules {
		parsed, err := schedule.parse(fmt.Sprintf("%s: schedules[%d]", file, i+1))
		if err != nil {
			return out, err
		}
		out.Schedules = append(out.Schedules, parsed)
	}
	for _, caller := range s.Callers {
		parsed, err := caller.parse(file + ": callers")
		if err != nil {
			return out, err
		}
		out.Callers = append(out.Callers, parsed)
	}

	// Encoding the settings validates them.
	if _, err := out.Encode(); err != nil {
		return out, cli.Usagef("%s: %s", file, strings.TrimPrefix(err.Error(), client.ErrFormat.Error()+": "))
	}
	return out, nil
}

// checkAccess refuses to deploy a project that does not say who may call it. The runtime takes an empty list of callers to mean
// anybody, as deployments of earlier releases require.
func (s *fnSettings) checkAccess(file string) error {
	switch listed := len(s.Callers) > 0; {
	case listed && s.OpenToAnyCaller:
		return cli.Usagef("%s has both callers and open_to_any_caller: remove one of them", file)
	case !listed && !s.OpenToAnyCaller:
		return cli.Usagef("%s does not say who may call the project\n"+
			"Add the callers that 'claviger fn key NAME' prints. If anybody may call, including the host, add 'open_to_any_caller: true'", file)
	}
	return nil
}

// parseCodeHashes parses a list of code hashes, in which sharedData stands for the zero hash. Errors begin with where, the
// name of the setting.
func parseCodeHashes(where string, texts []string) (list []client.CodeHash, err error) {
	for _, text := range texts {
		text = strings.ToLower(strings.TrimSpace(text))
		if text == sharedData {
			list = append(list, client.CodeHash{})
			continue
		}
		h, err := client.ParseCodeHash(text)
		if err != nil {
			return nil, cli.Usagef("%s: %.80q is not a valid code hash: 'claviger fn hash' prints one, and %s has the hash of the deployed code",
				where, text, deploymentFile)
		}
		list = append(list, h)
	}
	return list, nil
}

// recordSettings copies into d the settings that callers need to know. origins lists all code whose data the deployed
// code has ever taken over.
//
// 'data: project' is omitted, because it guarantees nothing to callers. Clients that predate the field can then still
// read the file.
func (d *fnDeployment) recordSettings(s client.Settings, origins []client.CodeHash) {
	d.Arguments = s.Limits.Arguments
	d.Logs = s.Logs
	if s.Data == "" || s.Data == client.DataProject {
		return
	}
	d.Data = s.Data
	for _, h := range append(slices.Clone(s.Continues), origins...) {
		text := sharedData
		if h != (client.CodeHash{}) {
			text = h.String()
		}
		if !slices.Contains(d.Continues, text) {
			d.Continues = append(d.Continues, text)
		}
	}
}

// Restrictions implements config.Restricted. An empty value below "callers" must be an error, because it would lift
// a caller's restriction.
func (*fnSettings) Restrictions() []string { return []string{"callers"} }
