package measure

import (
	"crypto/sha512"
	"encoding/hex"
	"path/filepath"
	"strings"

	"github.com/claviger/claviger/attest/measure"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// RTMR0 always rests on something that a machine has reported, and these texts say on what.
const (
	loggedRTMR0Source = "RTMR0 includes events that a machine reported in --machine-log. Take that log, and the files of --acpi, only from a host that you control"
	givenRTMR0Source  = "RTMR0 was given with --rtmr0, and not computed. It is only as trustworthy as the host of the machine that reported it"
)

// parseRTMR0 reads the value of --rtmr0, which people may copy with the name of its token.
func parseRTMR0(text string) ([]byte, error) {
	digits := strings.ToLower(strings.TrimSpace(text))
	digits = strings.TrimPrefix(digits, "rtmr0:")
	digits = strings.TrimPrefix(digits, "0x")
	value, err := hex.DecodeString(digits)
	if err != nil || len(value) != sha512.Size384 {
		return nil, cli.Usagef("--rtmr0 %.20q is not a measurement: give the 96 hex digits that 'claviger cluster node' or 'claviger here --rtmr0' prints as RTMR0", text)
	}
	return value, nil
}

// rtmr0 computes RTMR0, and notes in the answer which events come from the log.
func (f *flags) rtmr0(s *cli.Streams, v *view, firmware []byte) ([]byte, error) {
	if f.machineMemory == 0 {
		return nil, cli.Usagef("--machine-memory is missing: RTMR0 depends on the machine's memory size")
	}
	log, err := f.readLog(s, f.machineLog)
	if err != nil {
		return nil, err
	}
	p := measure.Platform{Firmware: firmware, Memory: f.machineMemory << 20, Log: log, OldFirmware: f.oldFirmware}
	for _, name := range []string{"table-loader", "acpi/rsdp", "acpi/tables"} {
		if f.acpi == "" {
			break
		}
		data, err := s.ReadFile(filepath.Join(f.acpi, name, "raw"), measure.MaxACPI)
		if err != nil {
			return nil, err
		}
		p.ACPI = append(p.ACPI, data)
	}
	l, taken, err := p.RTMR0()
	if err != nil {
		return nil, err
	}
	rest := answer(l, nil, f.events)
	v.Registers = append(v.Registers, rest.Registers...)
	v.Unchecked = append(v.Unchecked, l.Unchecked...)
	for _, e := range taken {
		v.Taken = append(v.Taken, *shown(&e))
	}
	return l.Replay()[0], nil
}
