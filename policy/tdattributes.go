package policy

import (
	"encoding/binary"
	"fmt"

	"github.com/claviger/claviger/attest"
)

// Bits of TDATTRIBUTES, a little-endian 64-bit field; Intel TDX Module ABI
// specification, section "TD_PARAMS: ATTRIBUTES".
const (
	tdDebug         = 1 << 0  // the host may read and write the TD
	tdLASS          = 1 << 27 // linear address space separation
	tdSeptVEDisable = 1 << 28 // no #VE on access to a page the host has taken away
	tdMigratable    = 1 << 29 // a service TD may migrate the TD, including its memory
	tdPKS           = 1 << 30 // supervisor protection keys
	tdKeyLocker     = 1 << 31 // key locker
	tdPerfmon       = 1 << 63 // the TD may use performance monitoring
	tdKnown         = tdDebug | tdLASS | tdSeptVEDisable | tdMigratable | tdPKS | tdKeyLocker | tdPerfmon
)

// checkTDAttributes makes the checks of TDATTRIBUTES that apply whatever the constraint says. The SEC token decides whether
// debug mode is acceptable. This function only checks that the DEBUG bit agrees with Claims.Debug.
func (k *checker) checkTDAttributes(e *attest.TDXClaims) {
	bits := binary.LittleEndian.Uint64(e.TDAttributes[:])
	shown := fmt.Sprintf("TDATTRIBUTES %016x", bits)
	if debug := bits&tdDebug != 0; debug != k.claims.Debug {
		k.fail("DEBUG", "consistent debug attributes", shown, "the claims contradict each other; report this as a bug")
	}
	if bits&tdSeptVEDisable == 0 {
		k.fail("SEPT_VE_DISABLE", "set", shown,
			"the host can interrupt this TD at memory accesses of its choice; start the TD with SEPT_VE_DISABLE")
	}
	if unknown := bits &^ tdKnown; unknown != 0 {
		k.fail("TDATTRIBUTES", "known attributes only", fmt.Sprintf("unknown bits %016x", unknown),
			"the TD has attributes that this version does not know; start the TD without them or update the service")
	}

	if bits&tdMigratable == 0 {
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
