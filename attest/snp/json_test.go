package snp_test

import (
	"testing"

	"github.com/claviger/claviger/attest/snp"
)

// Each bit of the specification sets its own flag, and no other.
func TestDescribeFlags(t *testing.T) {
	t.Parallel()
	for field, bits := range map[string]map[string]int{
		"policy": {
			"smt": 16, "migrate_ma": 18, "debug": 19, "single_socket": 20, "cxl_allow": 21, "mem_aes_256_xts": 22, "rapl_dis": 23,
			"ciphertext_hiding_dram": 24, "page_swap_disable": 25,
		},
		"platform_info": {
			"smt_en": 0, "tsme_en": 1, "ecc_en": 2, "rapl_dis": 3, "ciphertext_hiding_dram_en": 4, "alias_check_complete": 5,
			"iommu_write_safe": 6, "tio_en": 7,
		},
	} {
		for set, bit := range bits {
			flags := snp.Describe(&snp.Report{Policy: 1 << bit, PlatformInfo: 1 << bit}, snp.Milan)[field].(map[string]any)
			for name := range bits {
				if flags[name] != (name == set) {
					t.Errorf("%s with bit %d: %s is %v", field, bit, name, flags[name])
				}
			}
		}
	}
}

// Describe prefers the product from the report's CPUID to the given one, and omits fields that the report's version lacks.
func TestDescribeVersions(t *testing.T) {
	t.Parallel()
	turin := sampleReport(5)
	turin.CPU.Family = 0x1A
	for want, r := range map[snp.Product]*snp.Report{snp.Genoa: sampleReport(2), snp.Turin: turin} {
		m, later := snp.Describe(r, snp.Genoa), r == turin
		_, fmc := m["reported_tcb"].(map[string]any)["fmc"]
		if m["product"] != want || fmc != later || (m["cpuid"] != nil) != later || (m["current_mit_vector"] == "0000000000000003") != later {
			t.Errorf("want product %s, with FMC, CPUID and mitigations only for Turin; Describe = %v", want, m)
		}
	}
}
