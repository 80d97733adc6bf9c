package simworld

import (
	"encoding/hex"
	"fmt"
	"maps"
	"strconv"
	"strings"

	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/enclave/sim"
)

// pcrsVariable lists PCRs that a simulated machine on AWS reports in place of made-up ones, as in "PCR4=<hex> PCR9=<hex>".
// So a rehearsal can use the output of 'claviger measure' unchanged.
const pcrsVariable = "CLAVIGER_SIM_AWS_PCRS"

func reportPCRs(m *sim.Machine, list string) error {
	pcrs := map[int][]byte{}
	for word := range strings.FieldsSeq(list) {
		name, digits, _ := strings.Cut(word, "=")
		index, indexErr := strconv.Atoi(strings.TrimPrefix(name, "PCR"))
		value, valueErr := hex.DecodeString(digits)
		if indexErr != nil || valueErr != nil || len(value) != 48 {
			return fmt.Errorf("%s has %.40q; write PCR4= and 96 hex digits", pcrsVariable, word)
		}
		pcrs[index] = value
	}
	if len(pcrs) > 0 {
		m.SetNitroFault(func(d *simpki.NitroDocument) { maps.Copy(d.PCRs, pcrs) })
	}
	return nil
}
