// Package tdattributes names the bits of a TD's TDATTRIBUTES, a little-endian 64-bit field. Policies and attestation results
// share this table, so that they agree. clients/typescript/src/attest/code.ts has a copy.
//
// Sources: the Intel TDX Module ABI specification, section "TD_PARAMS: ATTRIBUTES"; for ICSSD and the profiling bits, Linux's
// arch/x86/include/asm/shared/tdx.h, and td_exit_stepping.c of Intel's TDX module.
package tdattributes

// The attributes that evidence may have, some of them only if a constraint says so.
const (
	Debug         uint64 = 1 << 0  // the host may read and write the TD
	ICSSD         uint64 = 1 << 16 // the TDX module counts instructions to defend the TD against single-stepping
	LASS          uint64 = 1 << 27 // linear address space separation
	SeptVEDisable uint64 = 1 << 28 // no #VE on access to a page the host has taken away
	Migratable    uint64 = 1 << 29 // a service TD may migrate the TD, including its memory
	PKS           uint64 = 1 << 30 // supervisor protection keys
	KeyLocker     uint64 = 1 << 31 // key locker
	Perfmon       uint64 = 1 << 63 // the TD may use performance monitoring

	// Supported omits SERVTD_EXT (bit 17) and TPA (bit 62) on purpose. The first goes with a migration history that package
	// attest does not evaluate, and the effect of the second has not been reviewed.
	Supported = Debug | ICSSD | LASS | SeptVEDisable | Migratable | PKS | KeyLocker | Perfmon
)

// Profiling is HGS_PLUS_PROF, PERF_PROF and PMT_PROF. Each lets the host profile the TD, which is a side channel.
const Profiling uint64 = 1<<4 | 1<<5 | 1<<6
