package clusterspec

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/endorsement"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/policy"
)

// Image pins the code that the machines may run. Its values come from sources other than the machines themselves.
type Image struct {
	Registers   string   `yaml:"registers,omitempty"`   // file with the output of 'claviger measure --json'
	Firmware    []string `yaml:"firmware,omitempty"`    // files with the vendor's endorsements
	Constraints []string `yaml:"constraints,omitempty"` // the complete node policy; it replaces Registers and Firmware
}

// IsZero reports whether the image pins nothing.
func (i Image) IsZero() bool {
	return i.Registers == "" && len(i.Firmware) == 0 && len(i.Constraints) == 0
}

// Renamed returns the image with standard file names that begin with prefix, so that its files can be copied to another
// folder. It adds an entry to sources that maps each new name to the original one.
func (i Image) Renamed(prefix string, sources map[string]string) Image {
	renamed := Image{Constraints: i.Constraints}
	if i.Registers != "" {
		renamed.Registers = prefix + "registers.json"
		sources[renamed.Registers] = i.Registers
	}
	for n, source := range i.Firmware {
		name := fmt.Sprintf("%sfirmware-%d.binarypb", prefix, n+1)
		renamed.Firmware = append(renamed.Firmware, name)
		sources[name] = source
	}
	return renamed
}

// MaxImageFile bounds the files of an Image, in bytes.
const MaxImageFile = 4 << 20

// Pins are the measurements that an Image allows.
type Pins struct {
	Constraints []string // if set, these constraints are the complete policy

	measured map[string]string // expected measurements, by the name of their token in a constraint, such as "RTMR1"
	endorsed []string          // tokens of endorsed firmware, with name and value, such as "TD:9f31…"
}

// measurementToken matches the names of the tokens that identify code.
var measurementToken = lazyregexp.New(`^(C|TD|SNP|NITROTPM|RTMR\d|(NITROTPM_)?PCR\d+)$`)

// measurementsOf returns the values of the tokens in a canonical constraint that identify code, by token name.
func measurementsOf(constraint string) map[string]string {
	values := map[string]string{}
	for token := range strings.FieldsSeq(constraint) {
		name, value, _ := strings.Cut(token, ":")
		if measurementToken.MatchString(name) {
			values[name] = value
		}
	}
	return values
}

// Load reads the image's files, whose names are relative to dir, and verifies the endorsements. The world is nil unless
// the cluster is simulated.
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
		tokens, err := endorsement.EndorsedTokens(s, cli.Below(dir, name), world)
		if err != nil {
			return nil, err
		}
		p.endorsed = append(p.endorsed, tokens...)
	}
	if i.Registers == "" {
		return p, nil
	}
	measured, err := readMeasurements(s, dir, i.Registers)
	if err != nil {
		return nil, err
	}
	p.measured = measured
	return p, nil
}

// readMeasurements reads the output of 'claviger measure --json', and returns its measurements by token name.
func readMeasurements(s *cli.Streams, dir, file string) (map[string]string, error) {
	raw, err := s.ReadText(cli.Below(dir, file), MaxImageFile)
	if err != nil {
		return nil, err
	}
	var output struct {
		Constraint string
		Registers  []struct{ Name, Value string }
		Imitable   bool
		Unnamed    string // why there is no constraint
	}
	err = json.Unmarshal(raw, &output)
	if err != nil || (len(output.Registers) == 0 && output.Constraint == "") {
		return nil, cli.Usagef("%s has no measurements; write it with 'claviger measure --json'", file)
	}
	if output.Imitable {
		return nil, cli.Usagef("%s has the measurements of an unsafe boot: %.500s", file, cli.OneLine(output.Unnamed))
	}

	measured := measurementsOf(output.Constraint)
	for _, r := range output.Registers {
		if !hexDigits.MatchString(r.Value) {
			return nil, cli.Usagef("%s: the value of %.20q is not hexadecimal", file, r.Name)
		}
		measured[tokenNameOf(r.Name)] = strings.ToLower(r.Value)
	}
	return measured, nil
}

var hexDigits = lazyregexp.New(`^[0-9a-fA-F]+$`)

// tokenNameOf returns the name that a measurement register has in constraints.
func tokenNameOf(register string) string {
	switch register {
	case "MRTD":
		return "TD"
	case "MEASUREMENT":
		return "SNP"
	}
	return register
}

// OnlyRTMR2Differs names the usual cause if a TDX guest has the expected RTMR1 but another RTMR2. Linux's EFI stub measures its
// command line and initrd into a TPM if there is one, and only otherwise into RTMR2 (efi_measure_tagged_event).
const OnlyRTMR2Differs = "RTMR1 matches, so the VM probably has a virtual TPM, which receives measurements that belong in RTMR2. " +
	"Turn it off: on Google Cloud, with --no-shielded-vtpm --no-shielded-integrity-monitoring. " +
	"If there is none, the host has changed the kernel's command line or initrd"

// Check returns an error if a canonical constraint names a measurement that is not pinned. Only RTMR0 may be taken from the
// machines, because it depends on their size. The firmware matters most: it writes the other measurement registers, and
// so it can forge them.
func (p *Pins) Check(constraint string) error {
	if slices.Contains(p.Constraints, constraint) {
		return nil
	}
	// Constraints, if set, is the complete policy. And a constraint without measurements has nothing that could be pinned.
	if p.Constraints != nil || len(measurementsOf(constraint)) == 0 {
		return fmt.Errorf("image.constraints does not list %q", constraint)
	}
	for token := range strings.FieldsSeq(constraint) {
		name, value, _ := strings.Cut(token, ":")
		if !measurementToken.MatchString(name) {
			continue
		}
		isPinned := value == p.measured[name] || slices.Contains(p.endorsed, token)
		isLeftToMachine := name == "RTMR0" && p.measured[name] == ""
		if isPinned || isLeftToMachine {
			continue
		}

		switch {
		case name == "TD" || name == "SNP":
			return fmt.Errorf("the firmware %s is not pinned: neither the output of 'claviger measure' nor an endorsement has this MRTD or MEASUREMENT", token)
		case p.measured[name] == "":
			return fmt.Errorf("%s is not pinned: the output of 'claviger measure' is missing, or lacks this measurement", name)
		case name == "RTMR2" && p.measured["RTMR1"] != "": // RTMR1 comes earlier in the constraint, and has matched
			return fmt.Errorf("RTMR2 is %.16s…, but 'claviger measure' has computed %.16s…\n%s", value, p.measured[name], OnlyRTMR2Differs)
		default:
			return fmt.Errorf("%s is %.16s…, but 'claviger measure' has computed %.16s…", name, value, p.measured[name])
		}
	}
	return nil
}

// NodePolicy returns the lines of a node policy that allows the pinned image. If p.Constraints is set, those are the lines.
// Otherwise the lines are derived from current, the policy in force, by changing only measurements, so that all other
// conditions are preserved:
//
//   - Each line of current is updated to the pinned measurements, and gets a pinned RTMR0 or PCR2 that it lacks.
//   - Each constraint in attested, which describes one machine, adds a line with that machine's measurements.
//
// A line is dropped if it would allow code that is not pinned. If no line remains, the error says why the last line of
// current was dropped. The current policy must not be empty.
func (p *Pins) NodePolicy(current, attested []string) (lines []string, refused error) {
	if p.Constraints != nil {
		return slices.Compact(slices.Sorted(slices.Values(p.Constraints))), nil
	}
	for _, line := range current {
		old := measurementsOf(line)
		next := replaceMeasurements(line, func(name, token string) string {
			// Endorsed firmware stays, because it is still allowed. The firmware also stays if the line has an RTMR0
			// that is not pinned: a different firmware changes RTMR0, and only a machine can report the new value.
			const keepOldValue = ""
			needsNewRTMR0 := name == "TD" && old["RTMR0"] != "" && p.measured["RTMR0"] == ""
			if slices.Contains(p.endorsed, token) || needsNewRTMR0 {
				return keepOldValue
			}
			return p.measured[name]
		})
		next = p.addPinnedRegisters(next)
		refused = p.Check(next)
		if refused == nil {
			lines = append(lines, next)
		}
	}
	for _, constraint := range attested {
		// The machine supplies only the measurements. All other conditions come from the first line of the current policy.
		template := current[0]
		next := replaceMeasurements(template, func(name, _ string) string { return measurementsOf(constraint)[name] })
		next = p.addPinnedRegisters(next)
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

// addPinnedRegisters adds each pinned register that a line lacks, and that its platform has. A line that accepted any kernel then
// accepts only the pinned one.
func (p *Pins) addPinnedRegisters(line string) string {
	for _, names := range [][]string{{"RTMR0"}, {"RTMR1", "RTMR2"}, {"PCR2"}} {
		text := line
		for _, name := range names {
			if value := p.measured[name]; value != "" && measurementsOf(line)[name] == "" {
				text += " " + name + ":" + value
			}
		}
		if names[0] == "RTMR1" && text != line {
			text = strings.Replace(text, " FIRMWARE_ONLY_UNSAFE", "", 1)
		}
		if c, err := policy.ParseConstraint(text); err == nil {
			line = c.String()
		}
	}
	return line
}

// replaceMeasurements replaces each measurement in a constraint with the result of valueOf. If that result is empty, the
// measurement stays unchanged.
func replaceMeasurements(constraint string, valueOf func(name, token string) string) string {
	tokens := strings.Fields(constraint)
	for i, token := range tokens {
		name, value, _ := strings.Cut(token, ":")
		if measurementToken.MatchString(name) {
			tokens[i] = name + ":" + cmp.Or(valueOf(name, token), value)
		}
	}
	// Adjacent tokens of the same name may have received the same value. Compact removes such repetitions.
	return strings.Join(slices.Compact(tokens), " ")
}
