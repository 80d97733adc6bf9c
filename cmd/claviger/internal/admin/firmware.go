package admin

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/endorsement"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/govern"
)

// firmwareRemarks warns about each firmware of a policy with which a newly added build is not allowed. old is nil for the
// first document.
func firmwareRemarks(old, d *govern.Document) (says []string) {
	if old == nil {
		return nil
	}
	for _, e := range endorsement.Lacking(firmwareEntries(old), firmwareEntries(d)) {
		if allowsCodeOnFirmware(d, e) {
			continue
		}
		line := fmt.Sprintf("ATTENTION: a new build is refused on firmware %.16s…; if a VM can still get that firmware, "+
			"allow the build on it too. On Google Cloud, 'claviger policy firmware' does that", e.Firmware)
		if !slices.Contains(says, line) {
			says = append(says, line)
		}
	}
	return says
}

// allowsCodeOnFirmware reports whether a document has an entry for the code and the firmware of e. Its RTMR0 may be another, because
// that register changes with the firmware.
func allowsCodeOnFirmware(d *govern.Document, e endorsement.Entry) bool {
	wanted, err := alternativesOf([]endorsement.Entry{e})
	return err == nil && slices.ContainsFunc(d.Allow, func(a govern.Alternative) bool {
		return e.FirmwareIn(firmwareEntries(&govern.Document{Allow: []govern.Alternative{a}})) && buildmatch.SameCode(a, wanted[0])
	})
}

// firmwareEntries returns an entry for each alternative that could run on Google's firmware. An entry's Build is the
// alternative in JSON, without its name and the firmware's measurement.
func firmwareEntries(d *govern.Document) (entries []endorsement.Entry) {
	for _, a := range d.Allow {
		var e endorsement.Entry
		switch {
		case a.PCRs != nil:
			continue // an Azure VM
		case a.TDX != nil:
			e = endorsement.Entry{TEE: attest.TDX, Firmware: a.TDX.MRTD, RTMR0: a.TDX.RTMR0 != ""}
			a.TDX = new(*a.TDX) // copy it, so that d is not modified
			a.TDX.MRTD = ""
		case a.SNP != nil && a.SNP.FirmwareOnly && a.SNP.Measurement != "":
			e = endorsement.Entry{TEE: attest.SNP, Firmware: a.SNP.Measurement}
			a.SNP = new(*a.SNP)
			a.SNP.Measurement = ""
		default:
			continue
		}
		raw, _ := json.Marshal(a.Unnamed()) // cannot fail for this type
		e.Build = string(raw)
		entries = append(entries, e)
	}
	return entries
}

// alternativesOf is the inverse of firmwareEntries.
func alternativesOf(entries []endorsement.Entry) ([]govern.Alternative, error) {
	list := make([]govern.Alternative, len(entries))
	for i, e := range entries {
		if err := json.Unmarshal([]byte(e.Build), &list[i]); err != nil {
			return nil, err
		}
		if e.TEE == attest.TDX {
			list[i].TDX.MRTD = e.Firmware
		} else {
			list[i].SNP.Measurement = e.Firmware
		}
	}
	return list, nil
}
