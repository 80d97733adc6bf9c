package clusterspec

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/firmware"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/sim"
)

// Image says which code may run, from sources other than the machines themselves.
type Image struct {
	Registers   string   `yaml:"registers,omitempty"`   // file with the output of 'claviger measure --json'
	Firmware    []string `yaml:"firmware,omitempty"`    // files with the vendor's endorsements
	Constraints []string `yaml:"constraints,omitempty"` // the whole policy, in place of the other two
}

// IsZero reports whether the image pins nothing.
func (i Image) IsZero() bool { return i.Registers == "" && len(i.Firmware)+len(i.Constraints) == 0 }

// Renamed returns the image with fixed file names, for a copy in another folder. It adds the source of each name to sources.
func (i Image) Renamed(prefix string, sources map[string]string) Image {
	renamed := Image{Constraints: i.Constraints}
	if i.Registers != "" {
		renamed.Registers = prefix + "registers.json"
		sources[renamed.Registers] = i.Registers
	}
	for n, source := range i.Firmware {
		name := fmt.Sprintf("%sfirmware-%d.binarypb", prefix, n+1)
		renamed.Firmware, sources[name] = append(renamed.Firmware, name), source
	}
	return renamed
}

// MaxImageFile bounds the files of an Image, in bytes.
const MaxImageFile = 4 << 20

// Pins are the measurements that an Image allows.
type Pins struct {
	Constraints []string // if set, these are the policy

	measured map[string]string // values by the name of their token in a constraint
	endorsed []string          // whole tokens
}

// measurementToken matches the names of the tokens that identify code.
var measurementToken = regexp.MustCompile(`^(C|TD|SNP|NITROTPM|RTMR\d|(NITROTPM_)?PCR\d+)$`)

// measurements returns the tokens of a canonical constraint that identify code.
func measurements(constraint string) map[string]string {
	values := map[string]string{}
	for token := range strings.FieldsSeq(constraint) {
		if name, value, _ := strings.Cut(token, ":"); measurementToken.MatchString(name) {
			values[name] = value
		}
	}
	return values
}

// Load reads the image's files, relative to dir, and verifies the endorsements. World is nil unless the cluster is simulated.
func (i Image) Load(s *cli.Streams, dir string, world *sim.World) (*Pins, error) {
	p := &Pins{}
	if len(i.Constraints) > 0 && (i.Registers != "" || len(i.Firmware) > 0) {
		return nil, cli.Usagef("image.constraints replaces image.registers and image.firmware; keep only one of the two forms")
	}
	for _, text := range i.Constraints {
		c, err := userinput.ParseConstraint("image.constraints", text)
		if err != nil {
			return nil, err
		}
		p.Constraints = append(p.Constraints, c.String())
	}
	for _, name := range i.Firmware {
		tokens, err := firmware.EndorsedTokens(s, cli.Below(dir, name), world)
		if err != nil {
			return nil, err
		}
		p.endorsed = append(p.endorsed, tokens...)
	}
	if i.Registers == "" {
		return p, nil
	}
	raw, err := s.ReadText(cli.Below(dir, i.Registers), MaxImageFile)
	if err != nil {
		return nil, err
	}
	var output struct {
		Constraint string
		Registers  []struct{ Name, Value string }
	}
	if json.Unmarshal(raw, &output) != nil || (len(output.Registers) == 0 && output.Constraint == "") {
		return nil, cli.Usagef("%s has no measurements; write it with 'claviger measure --json'", i.Registers)
	}
	p.measured = measurements(output.Constraint)
	for _, r := range output.Registers {
		if !hexDigits.MatchString(r.Value) {
			return nil, cli.Usagef("%s: the value of %.20q is not hexadecimal", i.Registers, r.Name)
		}
		p.measured[cmp.Or(map[string]string{"MRTD": "TD", "MEASUREMENT": "SNP"}[r.Name], r.Name)] = strings.ToLower(r.Value)
	}
	return p, nil
}

var hexDigits = regexp.MustCompile(`^[0-9a-fA-F]+$`)

// Check refuses a canonical constraint that names code which is not pinned. Only RTMR0 may come from the machines, because it
// depends on their size. The firmware matters most: it writes the other registers, and so can forge them.
func (p *Pins) Check(constraint string) error {
	if slices.Contains(p.Constraints, constraint) {
		return nil
	}
	if p.Constraints != nil || len(measurements(constraint)) == 0 {
		return fmt.Errorf("image.constraints does not list %q", constraint)
	}
	for token := range strings.FieldsSeq(constraint) {
		switch name, value, _ := strings.Cut(token, ":"); {
		case !measurementToken.MatchString(name), value == p.measured[name], slices.Contains(p.endorsed, token), name == "RTMR0" && p.measured[name] == "":
		case name == "TD" || name == "SNP":
			return fmt.Errorf("the firmware %s is not pinned: neither the output of 'claviger measure' nor an endorsement has this MRTD or MEASUREMENT", token)
		case p.measured[name] == "":
			return fmt.Errorf("%s is not pinned: the output of 'claviger measure' is missing, or lacks this measurement", name)
		default:
			return fmt.Errorf("%s is %.16s…, but 'claviger measure' has computed %.16s…", name, value, p.measured[name])
		}
	}
	return nil
}

// NodePolicy returns the policy that allows the pinned image. It changes only measurements in the current lines, so that their other
// conditions stay. Each of the constraints in seen, which machines have proved, adds a line if it is pinned.
func (p *Pins) NodePolicy(current, seen []string) (lines []string, refused error) {
	if p.Constraints != nil {
		return slices.Compact(slices.Sorted(slices.Values(p.Constraints))), nil
	}
	for _, line := range current {
		old := measurements(line)
		next := substitute(line, func(name, token string) string {
			// Another firmware also changes RTMR0, which only a machine can tell.
			if slices.Contains(p.endorsed, token) || (name == "TD" && old["RTMR0"] != "" && p.measured["RTMR0"] == "") {
				return ""
			}
			return p.measured[name]
		})
		if refused = p.Check(next); refused == nil {
			lines = append(lines, next)
		}
	}
	for _, constraint := range seen {
		next := substitute(current[0], func(name, _ string) string { return measurements(constraint)[name] })
		if p.Check(constraint) == nil && p.Check(next) == nil {
			lines = append(lines, next)
		}
	}
	if len(lines) == 0 {
		return nil, refused
	}
	slices.Sort(lines)
	return slices.Compact(lines), nil
}

// substitute replaces each measurement of a constraint for which valueOf is not empty.
func substitute(constraint string, valueOf func(name, token string) string) string {
	tokens := strings.Fields(constraint)
	for i, token := range tokens {
		if name, value, _ := strings.Cut(token, ":"); measurementToken.MatchString(name) {
			tokens[i] = name + ":" + cmp.Or(valueOf(name, token), value)
		}
	}
	return strings.Join(slices.Compact(tokens), " ")
}
