package snp

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
)

// Describe returns all fields of the report by name, ready to be encoded as a JSON object. Bytes are hexadecimal.
//
// TCB versions are split into their components, whose layout depends on the product. Describe uses the product that the
// report names. Reports before version 3 name none, so for them it uses the product argument.
func Describe(r *Report, product Product) map[string]any {
	if r.CPU != nil {
		product, _ = r.CPU.Product() // empty for an unknown processor
	}
	m := map[string]any{
		"version":           r.Version,
		"guest_svn":         r.GuestSVN,
		"vmpl":              r.VMPL,
		"signature_algo":    algorithmECDSAP384,
		"product":           product,
		"family_id":         hexOf(r.FamilyID[:]),
		"image_id":          hexOf(r.ImageID[:]),
		"report_data":       hexOf(r.ReportData[:]),
		"measurement":       hexOf(r.Measurement[:]),
		"host_data":         hexOf(r.HostData[:]),
		"id_key_digest":     hexOf(r.IDKeyDigest[:]),
		"author_key_digest": hexOf(r.AuthorKeyDigest[:]),
		"report_id":         hexOf(r.ReportID[:]),
		"report_id_ma":      hexOf(r.MigrationAgentID[:]),
		"chip_id":           hexOf(r.ChipID[:]),
		"author_key_en":     r.AuthorKeyEnabled,
		"mask_chip_key":     r.MaskChipKey,
		"signing_key":       r.SigningKey.String(),
		"current_version":   r.CurrentFirmware.String(),
		"committed_version": r.CommittedFirmware.String(),
		"current_tcb":       describeTCB(r.CurrentTCB, product),
		"reported_tcb":      describeTCB(r.ReportedTCB, product),
		"committed_tcb":     describeTCB(r.CommittedTCB, product),
		"launch_tcb":        describeTCB(r.LaunchTCB, product),
		"policy":            describePolicy(r.Policy),
		"platform_info":     describePlatformInfo(r.PlatformInfo),
	}
	if r.CPU != nil {
		m["cpuid"] = map[string]any{"family": r.CPU.Family, "model": r.CPU.Model, "stepping": r.CPU.Stepping}
	}
	if r.Mitigations != nil {
		m["launch_mit_vector"] = hexUint64(r.Mitigations.Launch)
		m["current_mit_vector"] = hexUint64(r.Mitigations.Current)
	}
	return m
}

func describeTCB(t TCB, product Product) map[string]any {
	c := t.Components(product)
	m := map[string]any{
		"raw":         hexOf(t[:]),
		"boot_loader": c.BootLoader,
		"tee":         c.TEE,
		"snp":         c.SNP,
		"microcode":   c.Microcode,
	}
	if product == Turin {
		m["fmc"] = c.FMC
	}
	return m
}

func describePolicy(p Policy) map[string]any {
	return map[string]any{
		"raw":                    hexUint64(uint64(p)),
		"abi_major":              p.ABIMajor(),
		"abi_minor":              p.ABIMinor(),
		"smt":                    p&PolicySMT != 0,
		"migrate_ma":             p&PolicyMigration != 0,
		"debug":                  p&PolicyDebug != 0,
		"single_socket":          p&PolicySingleSocket != 0,
		"cxl_allow":              p&PolicyCXL != 0,
		"mem_aes_256_xts":        p&PolicyAES256XTS != 0,
		"rapl_dis":               p&PolicyNoRAPL != 0,
		"ciphertext_hiding_dram": p&PolicyCiphertextHidingDRAM != 0,
		"page_swap_disable":      p&PolicyNoPageSwap != 0,
	}
}

func describePlatformInfo(info PlatformInfo) map[string]any {
	return map[string]any{
		"raw":                       hexUint64(uint64(info)),
		"smt_en":                    info&PlatformSMT != 0,
		"tsme_en":                   info&PlatformTSME != 0,
		"ecc_en":                    info&PlatformECC != 0,
		"rapl_dis":                  info&PlatformNoRAPL != 0,
		"ciphertext_hiding_dram_en": info&PlatformCiphertextHidingDRAM != 0,
		"alias_check_complete":      info&PlatformAliasCheck != 0,
		"iommu_write_safe":          info&PlatformIOMMUWriteSafe != 0,
		"tio_en":                    info&PlatformTIO != 0,
	}
}

func hexOf(b []byte) string { return hex.EncodeToString(b) }

// hexUint64 formats n as 16 hexadecimal digits, the most significant first.
func hexUint64(n uint64) string { return fmt.Sprintf("%x", binary.BigEndian.AppendUint64(nil, n)) }
