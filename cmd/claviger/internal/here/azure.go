package here

import (
	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/platform"
)

// assurances records which of a policy's optional Azure requirements a VM satisfies.
type assurances struct {
	StatelessTPM bool `json:"stateless_tpm"` // the virtual TPM is recreated at each boot
	BoundReport  bool `json:"bound_report"`  // each quote has a fresh hardware report
}

// assurancesOf returns the assurances of an Azure VM's evidence, or nil for evidence from any other machine.
func assurancesOf(q *attest.Quote) *assurances {
	if paravisor, _ := q.Azure(); paravisor == nil {
		return nil
	}
	a := new(assurances)
	a.StatelessTPM, a.BoundReport = q.AzureAssurances()
	return a
}

func (a *assurances) addRows(table *cli.Rows) {
	if a.StatelessTPM {
		table.Add("virtual TPM", "is recreated at each boot")
	} else {
		table.Add("virtual TPM", "may have its state from the host, which can then sign any PCRs")
	}
	if a.BoundReport {
		table.Add("report", "is new for each quote. The lines below require that, so start your programs with %s=1 too", platform.BoundReportVariable)
	} else {
		table.Add("report", "is reused. With %s=1 each quote has a new one", platform.BoundReportVariable)
	}
}
