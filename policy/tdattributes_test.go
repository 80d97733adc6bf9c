package policy

import (
	"encoding/binary"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/tdx"
)

// A TD with ICSSD, Intel's defence against single-stepping, is allowed. One that its host may profile is denied.
func TestNewerTDAttributes(t *testing.T) {
	s := newSimulation(t)
	constraint := mustParse(t, "TD:"+mrtd+" RTMR1:"+rtmr+" RTMR2:"+rtmr+" SEC:SECURE")
	for _, c := range []struct {
		name    string
		bit     int
		allowed bool
	}{
		{"HGS_PLUS_PROF", 4, false}, {"PERF_PROF", 5, false}, {"PMT_PROF", 6, false}, {"MIGRATABLE", 29, false}, {"reserved", 39, false},
		{"SERVTD_EXT", 17, false}, {"TPA", 62, false},
		{"ICSSD", 16, true}, {"LASS", 27, true}, {"PKS", 30, true}, {"KL", 31, true}, {"PERFMON", 63, true},
	} {
		var body tdx.Body
		decodeHexInto(body.MRTD[:], mrtd)
		for i := range body.RTMR {
			decodeHexInto(body.RTMR[i][:], rtmr)
		}
		const septVEDisable = 1 << 28
		binary.LittleEndian.PutUint64(body.TDAttributes[:], septVEDisable|1<<c.bit)
		raw, err := s.newPlatform(simpki.PlatformConfig{Name: "a"}).QuoteTDX(body)
		if err != nil {
			t.Fatal(err)
		}
		if err := constraint.Check(s.verifyQuote(raw, attest.TDX), now); (err == nil) != c.allowed {
			t.Errorf("%s: want allowed = %v, got %v", c.name, c.allowed, err)
		}
	}
}
