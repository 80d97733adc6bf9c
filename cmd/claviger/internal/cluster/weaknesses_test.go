package cluster

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// A ticket shows a hash of the chip and not its product. So the node policy has to keep Milan from the roots.
func TestNodePoliciesNameTheirProcessors(t *testing.T) {
	t.Parallel()
	guest := "SNP:" + strings.Repeat("a1", 48) + " KERNEL_HASHES"
	for tokens, refused := range map[string]bool{
		"": true, " AMDCPU:genoa": false, " AMDCPU:milan": false,
		" AMDCPU:genoa AMDCPU:turin AMDTCB:turin-snp4": true, " AMDCPU:turin AMDTCB:turin-snp4": false,
	} {
		if err := checkNewConstraint(guest + tokens); (err != nil) != refused {
			t.Errorf("%q: %v", tokens, err)
		}
		if _, err := (&recoverFlags{admit: []string{guest + tokens}}).admittedConstraints(); (err != nil) != refused {
			t.Errorf("--admit %q: %v", tokens, err)
		}
	}
	founding := &api.Manifest{NodePolicy: []string{guest}}
	if _, err := new(approveFlags).collectApprovals(nil, nil, founding, nil, time.Time{}, nil); err == nil || !strings.Contains(err.Error(), "AMDCPU") {
		t.Errorf("a founding: %v", err)
	}
	var shown bytes.Buffer
	policyView{Constraints: []string{guest}}.write(&shown)
	if !strings.Contains(shown.String(), "WEAK: it names no processor") {
		t.Errorf("a line in force has no warning:\n%s", &shown)
	}
}
