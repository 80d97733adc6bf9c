package policy

import (
	"encoding/binary"
	"fmt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/tdattributes"
)

// checkTDAttributes makes the checks of TDATTRIBUTES that apply whatever the constraint says. The SEC token decides whether
// debug mode is acceptable. This function only checks that the DEBUG bit agrees with Claims.Debug.
func (k *checker) checkTDAttributes(e *attest.TDXClaims) {
	bits := binary.LittleEndian.Uint64(e.TDAttributes[:])
	shown := fmt.Sprintf("TDATTRIBUTES %016x", bits)
	if debug := bits&tdattributes.Debug != 0; debug != k.claims.Debug {
		k.fail("DEBUG", "consistent debug attributes", shown, "the claims contradict each other; report this as a bug")
	}
	if bits&tdattributes.SeptVEDisable == 0 {
		k.fail("SEPT_VE_DISABLE", "set", shown,
			"the host can interrupt this TD at memory accesses of its choice; start the TD with SEPT_VE_DISABLE")
	}
	if bits&tdattributes.Profiling != 0 {
		k.fail("TDATTRIBUTES", "no profiling", shown,
			"the host can profile this TD; start the TD without HGS_PLUS_PROF, PERF_PROF and PMT_PROF")
	}
	if unknown := bits &^ (tdattributes.Supported | tdattributes.Profiling); unknown != 0 {
		k.fail("TDATTRIBUTES", "known attributes only", fmt.Sprintf("unknown bits %016x", unknown),
			"the TD has attributes that this version does not know; start the TD without them or update the service")
	}

	if bits&tdattributes.Migratable == 0 {
		return
	}
	// If the constraint names a service TD, checkTDX has already compared it with the evidence.
	_, namesServiceTD := k.fields["SERVICETD"]
	switch {
	case k.forNode:
		k.fail("MIGRATABLE", "cleared, for a node of the cluster", shown,
			"root secrets must not migrate with a TD; start the TD without MIGRATABLE")
	case !namesServiceTD:
		k.fail("MIGRATABLE", "cleared, or the service TD named", shown,
			"the TD can be migrated; start it without MIGRATABLE, or name its service TD with SERVICETD:<hex>")
	}
}
