package fn

import (
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

// fnSettings are the keys of project.yaml that the owner signs beside the code.
type fnSettings struct {
	Data      string   `yaml:"data"`      // who can read what functions store: project, code or sealed
	Continues []string `yaml:"continues"` // code hashes whose data this code takes over, or project
	Discards  []string `yaml:"discards"`  // code hashes whose data is deleted, or project
	Fetch     []string `yaml:"fetch"`     // origins that functions may call
	Limits    fnLimits `yaml:"limits"`    // what the project needs beyond the defaults
	Logs      string   `yaml:"logs"`      // owner: the owner reads the logs of callers who agree

	Schedules []fnSchedule `yaml:"schedules"` // calls that the runtime makes by itself
	Callers   []fnCaller   `yaml:"callers"`   // who may call; everybody if it is left out
}

// sharedData stands among code hashes for the data that all code of a project shares.
const sharedData = "project"

// signed returns what the enclave enforces. Errors name the key in the file.
func (s *fnSettings) signed(file string) (out client.Settings, err error) {
	out.Data, out.Fetch, out.Logs = s.Data, s.Fetch, s.Logs
	if out.Continues, err = codeHashes(file+": continues", s.Continues); err != nil {
		return out, err
	}
	if out.Discards, err = codeHashes(file+": discards", s.Discards); err != nil {
		return out, err
	}
	if out.Limits, err = s.Limits.parse(file); err != nil {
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
	if _, err := out.Encode(); err != nil {
		return out, cli.Usagef("%s: %s", file, strings.TrimPrefix(err.Error(), client.ErrFormat.Error()+": "))
	}
	return out, nil
}

// codeHashes reads a list as the owner and callers have it.
func codeHashes(where string, texts []string) (list []client.CodeHash, err error) {
	for _, text := range texts {
		var h client.CodeHash
		if text = strings.ToLower(strings.TrimSpace(text)); text != sharedData {
			if h, err = client.ParseCodeHash(text); err != nil {
				return nil, cli.Usagef("%s: %.80q is not a valid code hash: 'claviger fn hash' prints one, and %s has the hash of the deployed code", where, text, deploymentFile)
			}
		}
		list = append(list, h)
	}
	return list, nil
}

// promise is what deployment.json tells callers. Data that all code shares is no promise, and programs from before there were any
// read the file then.
func (d *fnDeployment) promise(s client.Settings, origins []client.CodeHash) {
	d.Arguments, d.Logs = s.Limits.Arguments, s.Logs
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

// Restrictions implements config.Restricted. Without callers everybody may call.
func (*fnSettings) Restrictions() []string { return []string{"callers"} }
