package stores

import (
	"fmt"
	"strings"
)

// A Report informs the approvers that a workload has tried to open all its stores since a recovery that lost entries.
//
// An unchanged store cannot signal that through its rollback register, because after such a recovery the register accepts only proof
// of a newer version. So the report is encoded in the name of a hold, which is the cluster's record that some data needs a key
// version. The hold has the kind "backup". Such a hold prevents no retirement, needs no confirmation, and can be read without
// evidence.
type Report struct {
	Workload  string // as in Rotation.Holder
	Epoch     uint64
	Unchanged uint64 // stores that agree with their unconfirmed registers
	Failed    uint64 // stores that did not open for another reason
}

const (
	reportPrefix = "after-recovery/" // sorts before the names of real backups, of which the cluster lists only the first ones
	reportCounts = "epoch-%d,unchanged-%d,failed-%d"
)

// reportNamePrefix returns the prefix of the names of a workload's reports.
func reportNamePrefix(workload string) string { return reportPrefix + workload + "@" }

// HolderName returns the name of the hold that carries the report.
func (r Report) HolderName() string {
	return reportNamePrefix(r.Workload) + fmt.Sprintf(reportCounts, r.Epoch, r.Unchanged, r.Failed)
}

// ParseReport is the inverse of HolderName. It returns false for any other name.
func ParseReport(holderName string) (Report, bool) {
	workload, counts, _ := strings.Cut(strings.TrimPrefix(holderName, reportPrefix), "@")
	r := Report{Workload: workload}
	if _, err := fmt.Sscanf(counts, reportCounts, &r.Epoch, &r.Unchanged, &r.Failed); err != nil {
		return Report{}, false
	}
	if r.HolderName() != holderName {
		return Report{}, false
	}
	return r, true
}
