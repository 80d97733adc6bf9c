package prediction

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// Plan holds checked flags of 'claviger measure' for an image that has yet to be built, so that a mistake in them costs no build.
type Plan struct{ flags Flags }

// NewPlan parses flags that must yield a constraint. Their paths are relative to dir. disk is the path of the future disk image, which
// --disk may name by its base name.
func NewPlan(s *cli.Streams, args []string, dir, disk string) (*Plan, error) {
	p := new(Plan)
	f := &p.flags
	cmd := new(cobra.Command)
	f.Register(cmd)
	if err := cmd.ParseFlags(args); err != nil {
		return nil, err
	}
	if cmd.Flags().NArg() > 0 || f.log != "" {
		return nil, errors.New("give only flags that describe the machine, and no image or --log")
	}
	if err := f.acceptFlags(cmd, disk); err != nil {
		return nil, err
	}
	if err := f.checkYieldsConstraint(); err != nil {
		return nil, err
	}

	if filepath.Base(f.disk) == filepath.Base(disk) {
		f.disk = disk
	} else {
		f.disk = cli.Below(dir, f.disk)
	}
	for _, path := range []*string{&f.firmware, &f.machineLog, &f.acpi, &f.evidence, &f.initrd} {
		if *path == "" {
			continue
		}
		*path = cli.Below(dir, *path)
		if _, err := os.Stat(*path); err != nil {
			return nil, err
		}
	}
	if f.machineLog != "" {
		log, err := f.readLog(s, f.machineLog)
		if err != nil {
			return nil, err
		}
		if err := f.checkKindOfBoot(log); err != nil {
			return nil, err
		}
	}
	if err := f.checkNotImitable(); err != nil {
		return nil, err
	}
	return p, nil
}

func (f *Flags) checkYieldsConstraint() error {
	switch {
	case f.kind == tdx && f.firmware == "":
		return errors.New("--firmware is missing: the measurements cover the firmware")
	case f.kind == snp:
		return errOwnImageOnEPYC
	case f.kind == tdx && f.givenRTMR0 == "" && f.machineLog == "":
		return errors.New("without RTMR0, the owner of any TDX machine could obtain the keys.\n" +
			"Add --rtmr0 or --machine-log to that line, as 'claviger measure --help' explains")
	case f.kind == azure && (f.evidence == "" || f.disk == ""):
		return errors.New("--kind azure needs --evidence and --disk")
	case f.machineLog != "" && f.machineMemory == 0:
		return errNoMachineMemory
	case f.givenRTMR0 != "":
		_, err := parseRTMR0(f.givenRTMR0)
		return err
	}
	return nil
}

// IsForGoogleOrAzure reports whether the flags describe a VM of these clouds. On TDX, a boot from a disk is safe only on Google Cloud.
func (p *Plan) IsForGoogleOrAzure() bool {
	return p.flags.kind == azure || (p.flags.kind == tdx && p.flags.disk != "")
}

// Prediction is the result of a Plan. It has the JSON form of 'claviger measure'.
type Prediction struct{ view }

// Predict computes the measurements of the built unified kernel image.
func (p *Plan) Predict(s *cli.Streams, image string) (*Prediction, error) {
	v, err := p.flags.computeFromFiles(s, image)
	if err != nil {
		return nil, err
	}
	if v.Constraint == "" {
		return nil, errors.New("there is no constraint: " + v.Unnamed)
	}
	return &Prediction{*v}, nil
}

// ForMachine returns the constraint that the machine of --evidence satisfies. Only on Milan, it differs from the printed one.
func (p Prediction) ForMachine() string {
	if p.Processor == "" {
		return p.Constraint
	}
	return strings.Replace(p.Constraint, safeProcessors, "AMDCPU:milan", 1)
}

// WriteText prints the prediction as 'claviger measure' does, without the entry for a policy document.
func (p Prediction) WriteText(w io.Writer) {
	p.Policy = ""
	p.writeText(w)
}
