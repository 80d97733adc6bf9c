package guest

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// The package tpm-udev gives /dev/tpmrm0 to the user and the group tss, with the mode 0660. Root without capabilities is neither.
func TestUnitsCanOpenTheTPM(t *testing.T) {
	t.Parallel()
	var units []string
	for _, pattern := range []string{"*.service", "guest/*.service"} {
		found, err := filepath.Glob(filepath.Join("../../../deploy/systemd", pattern))
		if err != nil || len(found) == 0 {
			t.Fatalf("no unit matches %s; error: %v", pattern, err)
		}
		units = append(units, found...)
	}
	for _, name := range units {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		has := func(line string) bool { return regexp.MustCompile(`(?m)^` + line).Match(text) }
		if has(`DeviceAllow=/dev/tpmrm0`) && has(`CapabilityBoundingSet=`) && !has(`CapabilityBoundingSet=.*CAP_DAC_OVERRIDE`) && !has(`SupplementaryGroups=.*\btss\b`) {
			t.Errorf("%s gets no evidence on Azure: it is not in the group tss, and lacks CAP_DAC_OVERRIDE", filepath.Base(name))
		}
		if has(`DeviceAllow=/dev/tpmrm0`) && !(has(`DeviceAllow=/dev/tpm0 rw`) && has(`BindPaths=.*-/dev/tpm0`) && has(`CapabilityBoundingSet=.*CAP_DAC_OVERRIDE`)) {
			t.Errorf("%s gets no evidence on AWS: it needs /dev/tpm0, which belongs to the user tss alone", filepath.Base(name))
		}
	}
}
